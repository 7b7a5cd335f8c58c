"""Address arguments."""

from ipaddress import ip_interface, ip_network

import pytest
from hypothesis import given
from hypothesis import strategies as st

from weave.api.address_request import (
    AddressRequest,
    DynamicIpRequest,
    StaticIpRequest,
    format_address_request,
    parse_address_request,
    parse_address_requests,
)
from weave.errors import LocalError


@pytest.mark.parametrize(
    ("text", "wanted"),
    [
        ("10.32.0.5/12", StaticIpRequest(ip_interface("10.32.0.5/12"))),
        ("ip:10.32.0.5/12", StaticIpRequest(ip_interface("10.32.0.5/12"))),
        ("fd00::5/64", StaticIpRequest(ip_interface("fd00::5/64"))),
        ("ip:fd00::5/64", StaticIpRequest(ip_interface("fd00::5/64"))),
        ("net:10.2.0.0/16", DynamicIpRequest(ip_network("10.2.0.0/16"))),
        ("net:fd00::/64", DynamicIpRequest(ip_network("fd00::/64"))),
        ("net:default", DynamicIpRequest(None)),
    ],
)
def test_parse_address_request(text: str, wanted: AddressRequest) -> None:
    assert parse_address_request(text) == wanted


@pytest.mark.parametrize(
    "text",
    ["", "10.32.0.5", "net:", "net:10.2.0.1/16", "ip:default", "blue", "10.0.0.1/33", "10.0.0.1/12/3", "net:default/3"],
)
def test_invalid_address_request_is_refused(text: str) -> None:
    with pytest.raises(LocalError):
        parse_address_request(text)


def test_address_requests_keep_their_order_and_are_deduplicated() -> None:
    assert parse_address_requests(["net:default", "10.0.0.1/8", "net:default"]) == (
        DynamicIpRequest(None),
        StaticIpRequest(ip_interface("10.0.0.1/8")),
    )


@pytest.mark.slow
@given(
    st.one_of(
        st.builds(DynamicIpRequest, st.none() | st.ip_addresses().map(ip_network)),
        st.builds(StaticIpRequest, st.ip_addresses().map(ip_interface)),
    )
)
def test_format_and_parse_are_inverse(wanted: AddressRequest) -> None:
    assert parse_address_request(format_address_request(wanted)) == wanted
