"""The record types, classes and response codes that the server uses (IANA, Domain Name System Parameters)."""

A = 1
NS = 2
CNAME = 5
SOA = 6
PTR = 12
MX = 15
TXT = 16
AAAA = 28
SRV = 33
OPT = 41
DS = 43
DNSKEY = 48
IXFR = 251
AXFR = 252
ANY = 255

CLASS_IN = 1

NOERROR = 0
FORMERR = 1
SERVFAIL = 2
NXDOMAIN = 3
NOTIMP = 4
REFUSED = 5
BADVERS = 16

_TYPES = {
    A: "A",
    NS: "NS",
    SOA: "SOA",
    PTR: "PTR",
    AAAA: "AAAA",
    MX: "MX",
    TXT: "TXT",
    SRV: "SRV",
    65: "HTTPS",
    ANY: "ANY",
}
_RCODES = {
    NOERROR: "NOERROR",
    FORMERR: "FORMERR",
    SERVFAIL: "SERVFAIL",
    NXDOMAIN: "NXDOMAIN",
    NOTIMP: "NOTIMP",
    REFUSED: "REFUSED",
    BADVERS: "BADVERS",
}


def type_name(rtype: int) -> str:
    """Return the name of a common record type. Other types map to `other`, to bound metric cardinality."""
    return _TYPES.get(rtype, "other")


def rcode_name(rcode: int) -> str:
    """Return the name of a response code that the server sends, `other` for the rest."""
    return _RCODES.get(rcode, "other")
