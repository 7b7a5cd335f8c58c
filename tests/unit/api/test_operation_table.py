"""The declaration of API operations at their handlers."""

from unittest.mock import Mock

from weave.api.server.operations import DEFAULT_DEADLINE_S, WAIT_DEADLINE_S, ApiCall, OperationTable
from weave.api.server.replies import ApiReply

API = OperationTable[str, int]("test")


@API.route("GET", "/default", "Read", "text")
@API.route("GET", "/waiting", "Wait", "text", may_wait_for_peers=True)
async def repeat(text: str, count: int, _call: ApiCall) -> ApiReply:
    return ApiReply(text * count)


@API.route("GET", "/explicit", "Wait longer", "text", may_wait_for_peers=True, timeout_s=90)
async def show_count(_text: str, count: int, _call: ApiCall) -> ApiReply:
    return ApiReply(str(count))


def test_operations_are_in_source_order_and_have_their_deadlines() -> None:
    deadlines = [(operation.path, operation.timeout_s) for operation in API.bind("a", 1)]
    assert deadlines == [("/default", DEFAULT_DEADLINE_S), ("/waiting", WAIT_DEADLINE_S), ("/explicit", 90)]


async def test_each_binding_keeps_its_own_dependencies() -> None:
    operations = (*API.bind("a", 2), *API.bind("b", 3))
    replies = [await operation.handler(Mock()) for operation in operations]
    assert [reply.text for reply in replies] == ["aa", "aa", "2", "bbb", "bbb", "3"]
