# OPTION [ID IPS]...: let each container claim its IPs. A repetition cannot get an IP that another service has taken.
option=$1; shift
while [ $# -gt 0 ]; do
    # shellcheck disable=SC2046,SC2086  # IPs have no spaces
    weave replace $option --new "$1" $(printf -- '--ip=%s ' $2) || [ $? = "$EXIT_IP_IN_USE" ]
    shift 2
done
