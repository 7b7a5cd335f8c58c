# KEPT...: delete all other releases and copies.
for entry in releases/* files/*; do
    case " $* " in *" $entry "*) ;; *) rm -rf -- "$entry" ;; esac
done
rm -rf upload
