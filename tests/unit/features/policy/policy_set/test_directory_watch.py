"""The router notices the first policy file, even in a directory that does not exist yet."""

from pathlib import Path

import trio

from weave.features.policy.policy_set.directory_watch import may_contain_policies, watch_directory


async def test_a_new_file_is_noticed_without_polling(tmp_path: Path, nursery: trio.Nursery) -> None:
    directory = tmp_path / "weave" / "policy"
    send, receive = trio.open_memory_channel[bool](100)
    nursery.start_soon(watch_directory, directory, lambda: send.send_nowait(may_contain_policies(directory)))
    with trio.fail_after(20):
        for step in (
            directory.parent.mkdir,
            directory.mkdir,
            (directory / "README").touch,
            (directory / "a.yaml").touch,
        ):
            assert not await receive.receive()
            step()
        assert await receive.receive()
