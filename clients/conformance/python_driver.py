"""The driver of the Python client. It uses `AsyncClient`, whose calls can be cancelled."""

import asyncio
import hashlib
import json
import sys
import time
from base64 import b64decode, b64encode
from typing import Any

import dunlin
from dunlin import AsyncClient, AsyncLock, AsyncWatch, DunlinError, Entry, Written

Fields = dict[str, Any]

_WRITES = {"put", "delete", "expire", "incr", "append", "update", "upload", "add", "remove"}
_last_error: DunlinError | None = None


def _parse(fields: Fields) -> Fields:
    """Converts the fields of a command to the types that the client takes."""
    if "op" not in fields:
        return fields
    for name, it in fields.items():
        if name in ("key", "value", "prefix", "start", "end", "if_value", "map", "set"):
            fields[name] = b64decode(it)
        elif name in ("by", "min", "max"):
            fields[name] = int(it)
        elif name in ("timeout", "cancel_after", "lease", "wait", "ttl_if_new"):
            fields[name] = it / 1000
        elif name == "ttl":
            fields[name] = it / 1000 or "never"
    return fields


def _pick(command: Fields, *names: str) -> Fields:
    return {name: command[name] for name in names if name in command}


def _arguments(command: Fields) -> Fields:
    """Returns the fields that the client takes under the same names."""
    own = ("op", "level", "timeout", "keyspace", "session", "cancel_after", "name", "path")
    return {name: it for name, it in command.items() if name not in own}


def _base64(raw: str | bytes | None) -> str | None:
    raw = raw.encode("utf-8", "surrogateescape") if isinstance(raw, str) else raw
    return None if raw is None else b64encode(raw).decode()


def _entry(entry: Entry) -> Fields:
    return {
        "key": _base64(entry.key),
        "value": _base64(entry.value),
        "version": entry.version,
        "attributes": entry.attributes,
        "expires_at_millis": entry.expires_at and round(entry.expires_at.timestamp() * 1000),
    }


def _sum(number: int | None) -> str | None:
    return None if number is None else str(number)


def _failure(error: DunlinError) -> Fields:
    global _last_error
    _last_error = error
    in_doubt = isinstance(error, dunlin.OutcomeUnknown)
    fields: Fields = {"code": error.code, "in_doubt": in_doubt, "message": str(error)}
    current = {
        at: {"value": _base64(it.value), "version": it.version}
        for at, it in error.current_values.items()
    }
    return {"error": fields | {"failed_items": error.failed_items, "current_values": current}}


def _item_answer(item: Fields, result: Entry | Written | DunlinError | None) -> Fields:
    if isinstance(result, DunlinError):
        return _failure(result)
    if isinstance(result, Written):
        return {"ok": {"put": result.version, "incr": _sum(result.number)}.get(item["op"])}
    return {"ok": result and _entry(result)}


def _operation(item: Fields) -> dunlin.op.Item:
    if item["op"] == "check_lock":
        return dunlin.op.check_lock(item["key"], item["token"])
    operation: dunlin.op.Item = getattr(dunlin.op, item["op"])(**_arguments(item))
    return operation


async def _batch(db: AsyncClient, command: Fields) -> list[Fields]:
    items = command["items"]
    operations = [_operation(it) for it in items]
    results = (
        await db.transact(operations, **_pick(command, "return_current"))
        if command["op"] == "transact"
        else await db.batch(operations, return_errors=True)
    )
    return [_item_answer(*pair) for pair in zip(items, results, strict=True)]


async def _update_many(db: AsyncClient, items: list[Fields], **options: Any) -> None:
    def change(item: Fields, old: bytes | None) -> bytes | None:
        return {"get": old, "append": (old or b"") + item.get("value", b"")}.get(item["op"])

    keys = [it["key"] for it in items]
    await db.update_many(keys, lambda *old: list(map(change, items, old, strict=True)), **options)


async def _scan(db: AsyncClient, command: Fields) -> list[Fields]:
    options = _pick(command, "prefix", "start", "end", "limit")
    options["order"] = "desc" if command.get("reverse") else "asc"
    if command.get("keys_only"):
        return [{"key": _base64(key)} async for key in db.keys(**options)]
    return [_entry(entry) async for entry in db.scan(**options)]


async def _listing(db: AsyncClient, prefix: bytes) -> list[Fields]:
    synced, keys = asyncio.Event(), []
    async with db.watch(prefix=prefix, initial=True, on_synced=synced.set) as watch:
        while not synced.is_set():
            if (event := await watch.poll(0.1)) and event.kind == "put":
                keys.append({"key": _base64(event.key)})
    return keys


async def _download(db: AsyncClient, key: bytes, offset: int = 0, length: int = 0) -> Fields | None:
    digest, size = hashlib.sha256(), 0
    try:
        async with db.open(key) as reader:
            await reader.seek(offset)
            async for whole in reader:
                digest.update(part := whole[: length - size if length else None])
                size += len(part)
    except dunlin.NotFound:
        return None
    return {"len": size, "sha256": digest.hexdigest()}


class Interpreter:
    """Runs commands, and keeps the client with its sessions, watches and locks."""

    def __init__(self) -> None:
        self._client: AsyncClient | None = None
        self._sessions: dict[str, AsyncClient] = {}
        self._watches: dict[str, AsyncWatch] = {}
        self._locks: dict[str, AsyncLock] = {}
        self._superseded: list[str] = []

    async def answer(self, command: Fields) -> Fields:
        run = self._connect if command["op"] == "connect" else self._run
        try:
            async with asyncio.timeout(command.get("cancel_after")):
                return {"ok": await run(command)}
        except DunlinError as error:
            return _failure(error)
        except TimeoutError:
            # `CancelledError` has no fields. The client documents any cancelled write as in doubt.
            if any(it["op"] in _WRITES for it in command.get("items", [command])):
                return _failure(dunlin.OutcomeUnknown("OUTCOME_UNKNOWN", "the write was cancelled"))
            return _failure(DunlinError("CANCELLED", "the call was cancelled"))

    async def _connect(self, command: Fields) -> None:
        if self._client:
            await self._client.aclose()
        options = _pick(command, "urls", "keyspace", "timeout", "token", "ca", "max_calls")
        cert = (command["cert"], command["cert_key"]) if "cert" in command else None
        self._attempts: list[dunlin.Attempt] = []
        if "traceparent" in command:
            options |= {"traceparent": lambda: command["traceparent"]}
            options |= {"on_attempt": self._attempts.append}
        self._client = AsyncClient(**options, cert=cert)

    async def _run(self, command: Fields) -> object:
        db = self._sessions[command["session"]] if "session" in command else self._client
        assert db, "the first command must be `connect`"
        options = _pick(command, "keyspace", "level", "timeout")
        db = db.with_options(**options, on_superseded=self._superseded.append)
        if "map" in command or "set" in command:
            return await self._run_in_collection(db, command)
        arguments = _arguments(command)
        match command["op"]:
            case "get":
                entry = await db.get_entry(**arguments)
                return entry and _entry(entry)
            case "put":
                return await db.put(**arguments)
            case "delete" | "expire" | "append" as method:
                await getattr(db, method)(**arguments)
            case "incr":
                return _sum(await db.incr(**arguments))
            case "update":
                suffix = arguments.pop("value")
                await db.update(change=lambda old: (old or b"") + suffix, **arguments)
            case "batch" | "transact":
                return await _batch(db, command)
            case "update_many":
                await _update_many(db, **arguments)
            case "scan":
                return await _scan(db, command)
            case "upload":
                return await db.put_file(source=command["path"], **arguments)
            case "download":
                return await _download(db, **arguments)
            case "listing":
                return await _listing(db, command["prefix"])
            case "settle":
                assert isinstance(_last_error, dunlin.OutcomeUnknown)
                return await db.settle(_last_error)
            case "settle_result":
                assert isinstance(_last_error, dunlin.OutcomeUnknown)
                written = await db.settle_result(_last_error)
                return written and {"version": written.version, "sum": _sum(written.number)}
            case "clock":
                return time.time_ns() // 1_000_000
            case "attempts":
                return [
                    [it.method, it.path, it.retries, it.status or 0, it.error is not None]
                    for it in self._attempts
                ]
            case "superseded":
                keys, self._superseded = self._superseded, []
                return bool(keys)
            case "parallel":
                return await asyncio.gather(*map(self.answer, command["items"]))
            case _:
                return await self._run_named(db, command["name"], command)
        return None

    async def _run_in_collection(self, db: AsyncClient, command: Fields) -> object:
        it = db.map(command["map"]) if "map" in command else db.set(command["set"])
        positional = _pick(command, "key", "value").values()
        options = _pick(command, "ttl", "start", "limit", "initial")
        call = getattr(it, command["op"])(*positional, **options)
        match command["op"]:
            case "get":
                return None if (value := await call) is None else {"value": _base64(value)}
            case "items" if "set" in command:
                return [{"key": _base64(member)} async for member in call]
            case "items":
                return [{"key": _base64(key), "value": _base64(value)} async for key, value in call]
            case "watch":
                self._watches[command["name"]] = await call.__aenter__()
                return None
        return await call

    async def _run_named(self, db: AsyncClient, name: str, command: Fields) -> object:
        match command["op"]:
            case "session":
                self._sessions[name] = db.session(command.get("token"))
            case "session_token":
                return self._sessions[name].session_token
            case "watch":
                self._watches[name] = await db.watch(**_arguments(command)).__aenter__()
            case "watch_token":
                return self._watches[name].token
            case "next":
                it = await anext(self._watches[name])
                return {"type": it.kind, "key": _base64(it.key), "value": _base64(it.value)}
            case "lock":
                lock = db.lock(name, ttl=command["lease"], wait=command["wait"])
                if await lock.acquire():
                    self._locks[name] = lock
                    return lock.token
            case "held":
                return not self._locks[name].is_lost
            case "close" if name in self._locks:
                await self._locks.pop(name).release()
            case "close":
                await self._watches.pop(name).aclose()
            case unknown:
                raise ValueError(f"there is no command {unknown!r}")
        return None


async def main() -> None:
    interpreter = Interpreter()
    # Locks renew their leases while this waits.
    while line := await asyncio.to_thread(sys.stdin.readline):
        answer = await interpreter.answer(json.loads(line, object_hook=_parse))
        print(json.dumps(answer), flush=True)


if __name__ == "__main__":
    asyncio.run(main())
