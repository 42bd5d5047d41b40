"""What `AsyncClient` does not share with `Client`: its connections, tasks and cancellation."""

import asyncio
import inspect
from collections.abc import AsyncIterator
from pathlib import Path
from types import SimpleNamespace

import pytest

import dunlin
from dunlin import AsyncClient, Client
from dunlin.testing import Cluster


def test_both_clients_have_the_same_methods() -> None:
    def methods(kind: type) -> dict[str, list[str]]:
        found = inspect.getmembers(kind, inspect.isfunction)
        return {
            name.replace("aclose", "close"): list(inspect.signature(method).parameters)
            for name, method in found
            if name == "__init__" or not name.startswith("_")
        }

    assert methods(Client) == methods(AsyncClient)


def test_tasks_count_exactly_through_a_kill(cluster: Cluster, db: Client, tmp_path: Path) -> None:
    async def parts() -> AsyncIterator[bytes]:
        for _ in range(3):
            yield b"x" * 200_000

    async def main() -> None:
        async with cluster.async_client(db.keyspace) as aio, aio.watch(prefix="k") as watch:
            counting = [asyncio.create_task(aio.incr("n")) for _ in range(100)]
            await counting[10]
            cluster.node_of(aio).kill()
            await asyncio.gather(*counting)
            assert await aio.get("n") == b"100"
            cluster.heal()

            values = {f"k{n}": str(n).encode() for n in range(130)}
            await aio.put_many(values)
            assert {entry.key: entry.value async for entry in aio.scan("k")} == values
            assert {key async for key in aio.keys("k")} == values.keys()
            seen = {}
            async for event in watch:
                seen[event.key] = event.value
                if seen.items() >= values.items():
                    await watch.aclose()

            await aio.put_file("file", parts())
            await aio.get_file("file", tmp_path / "file")
            await aio.put_file("copy", tmp_path / "file")
            async with aio.open("copy") as file:
                await file.seek(5)
                assert b"".join([part async for part in file]) == b"x" * 599_995

    asyncio.run(main())


def test_a_lost_lock_cancels_its_block_and_a_cancelled_one_is_free(
    cluster: Cluster, db: Client
) -> None:
    async def hold(aio: AsyncClient, holds: asyncio.Event) -> None:
        async with aio.lock("job"):
            holds.set()
            await asyncio.sleep(60)

    async def main() -> None:
        async with cluster.async_client(db.keyspace) as aio:
            with pytest.raises(dunlin.LockLost, match="deleted"):
                async with aio.lock("job", ttl=3):
                    await aio.delete("lock:job")
                    await asyncio.sleep(60)
                    pytest.fail("the block has gone on")
            holder = asyncio.create_task(hold(aio, holds := asyncio.Event()))
            await holds.wait()
            with pytest.raises(TimeoutError):
                await asyncio.wait_for(hold(aio, asyncio.Event()), 0.2)
            holder.cancel()
            await asyncio.wait([holder])
            assert holder.cancelled()
            assert await aio.get("lock:job") is None
        await asyncio.sleep(0.01)
        assert asyncio.all_tasks() == {asyncio.current_task()}

    asyncio.run(main())


def test_coroutines_of_the_caller_are_awaited(cluster: Cluster, db: Client) -> None:
    async def main() -> None:
        queue = asyncio.Queue()
        async with cluster.async_client(db.keyspace) as aio:
            await aio.put("a", "1")
            await aio.get_file("a", SimpleNamespace(write=queue.put))
            assert queue.get_nowait() == b"1"
            assert await aio.lock("job", ttl=1.5, on_lost=queue.put).acquire()
            await aio.delete("lock:job")
            assert isinstance(await queue.get(), dunlin.LockLost)

    asyncio.run(main())
