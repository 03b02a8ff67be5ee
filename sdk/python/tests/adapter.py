"""Connects the Python SDK to the conformance suite. `tests/tests/sdks.rs` describes the protocol.

Usage: adapter.py blocking|asyncio [FAULT] URL
"""

import asyncio
import contextlib
import inspect
import json
import os
import sys
import threading
from typing import Any

import latitude
from latitude import _call, _fork, _ids, _session, _wait, ops

mode, *faults, url = sys.argv[1:]
sessions, watches, guards = {}, {}, {}
printing = threading.Lock()


def plant(fault):
    """Breaks the SDK, so that the suite can show that it notices."""
    if fault == "new-id":
        send = _call.Call._send
        _call.Call._send = lambda call: (call._command.ClearField("id"), send(call))[1]
    elif fault == "drop-token":
        leave = _session.Slots.leave
        _session.Slots.leave = lambda slots, session, slot, token: leave(slots, session, slot, b"")
    elif fault == "shared-id":
        _ids.Ids.replace_client = lambda ids: None


async def done(result):
    return await result if inspect.isawaitable(result) else result


def version(of):
    if of is None:
        return None
    if of.HasField("node"):
        return [of.time, 1, of.node, of.sequence]
    return [of.time, 0, int.from_bytes(of.client[:8]), int.from_bytes(of.client[8:]), of.sequence]


def plain(result):
    def fields(*names):
        return {name: plain(getattr(result, name)) for name in names}

    content = ("key", "value", "counter", "elements", "fields", "flag", "siblings")
    match result:
        case bytes():
            return result.decode()
        case list() | tuple():
            return [plain(item) for item in result]
        case set():
            return sorted(plain(item) for item in result)
        case dict():
            return {plain(name): plain(item) for name, item in result.items()}
        case latitude.Version():
            return version(result)
        case latitude.Receipt():
            return fields("level", "node", "region", "not_closed", "superseded")
        case latitude.Part():
            return fields("size", "elements", "fields")
        case latitude.Leader():
            return fields("value", "fence")
        case latitude.KeyspaceInfo():
            return fields("name", "type", "log_only", "value_limit")
        case latitude.Entry():
            more = {"context": result.context.hex(), "expires": result.ttl is not None}
            return fields(*content, "exists", "version", "receipt", "snapshot") | more
        case latitude.Event():
            return fields(*content, "kind")
        case latitude.Written():
            return fields("applied", "version", "sum", "failed_condition", "failed_bound", "existed", "receipt")
        case latitude.Aggregate():
            figures = fields("count", "skipped", "sum", "min", "max", "top", "incomparable")
            return figures | fields("warnings", "snapshot", "not_closed")
        case latitude.Taken():
            return fields("allowed")
        case latitude.LatitudeError():
            details = fields("keyspace_full") if result.keyspace_full else {}
            return {"error": result.reason, "unknown": isinstance(result, latitude.UnknownOutcomeError)} | details
    return result


def operation(kind, *args):
    *args, options = args if isinstance(args[-1], dict) else (*args, {})
    return getattr(ops, kind)(*args, **options)


def changes(keyspace: str, conditions: list[Any], writes: list[Any], ttl: float | None = None) -> tuple[Any, ...]:
    handle = sessions[None].keyspace(keyspace, ttl=ttl)
    return handle, [operation(*item) for item in conditions], [operation(*item) for item in writes]


async def transaction(db: Any, steps: list[Any], op: str = "transaction", **given: Any) -> dict[str, Any]:
    runs = 0

    async def function(tx: Any) -> list[Any]:
        nonlocal runs
        runs, found = runs + 1, []
        for step in steps:
            match step:
                case ["get" | "get_json" | "counter" as call, name, key]:
                    found.append(await done(getattr(tx, call)(db.keyspace(name), key)))
                case ["put" | "put_json" | "delete" as call, name, *args]:
                    getattr(tx, call)(db.keyspace(name), *args)
                case ["get_many", name, keys]:
                    found.append(len(await done(tx.get_many(db.keyspace(name), keys))))
                case ["scan", name, prefix, options]:
                    rows = await done(tx.scan(db.keyspace(name), prefix, **options))
                    found.append(b" ".join(row.key + b"=" + row.value for row in rows))
                case ["nest" | "nest_repeatable" as call, *args]:
                    nested = await transaction(db, [["put", *args]], repeatable=call != "nest")
                    if isinstance(nested["result"], Exception):
                        raise nested["result"]
                case ["try_get", name, key]:
                    with contextlib.suppress(latitude.LatitudeError):
                        await done(tx.get(db.keyspace(name), key))
                case ["put_later", name, key, value] if runs > 1:
                    tx.put(db.keyspace(name), key, value)
                case ["add", name, key, amount]:
                    tx.add(db.keyspace(name), key, amount, least=0)
                case ["append", name, key, suffix]:
                    old = await done(tx.get(db.keyspace(name), key))
                    tx.put(db.keyspace(name), key, (old or b"") + suffix.encode())
                case ["interfere" | "disturb" as call, name, key, value] if runs == 1 or call == "disturb":
                    await done(db.keyspace(name).put(key, value))
                case ["throw"]:
                    raise latitude.LatitudeError("INTERNAL", "the function fails")
        return found

    try:
        adapted = function if mode == "asyncio" else lambda tx: _wait.run(function(tx))
        result = await done(getattr(db, op)(adapted, **given))
    except latitude.LatitudeError as error:
        result = error
    return {"runs": runs, "result": result}


def in_child(args, options):
    """Adds to a counter in a forked process, with the parent's client. Returns the exit code."""
    pid = os.fork()
    if pid == 0:
        if options.get("from_c"):
            # Undoes the SDK's hook, which a fork from C does not run. A real one can hang this busy interpreter.
            _fork._pid = os.getppid()
        code = 1

        async def add():
            await done(sessions[None].keyspace(options.get("keyspace", "")).add(*args))

        try:
            asyncio.run(add())
            code = 0
        finally:
            os._exit(code)
    return os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1])


async def perform(op, args=(), session=None, name=None, **options):
    if op == "connect":
        sessions[None] = await done((latitude.aio if mode == "asyncio" else latitude).connect(url, **options))
        return None
    if op == "session":
        sessions[session] = sessions[None].session(*args)
        return None
    if op == "fork":
        return await asyncio.to_thread(in_child, args, options)
    db = sessions[session]
    if "keyspace" in options:
        db = db.keyspace(options.pop("keyspace"), **options.pop("handle", {}))
    if "context" in options:
        options["context"] = bytes.fromhex(options["context"])
    match op:
        case "token":
            return db.token
        case "scan":
            rows = db.scan(*args, **options)
            return [row async for row in rows] if mode == "asyncio" else list(rows)
        case "update":
            key, suffix = args
            args = [key, lambda old: latitude.DELETE if suffix is None else (old or b"") + suffix.encode()]
        case "batch" | "transact":
            args = [[operation(*item) for item in items] for items in args]
        case "commit":
            args = [[changes(*item) for item in args]]
        case "transaction" | "read":
            return await transaction(db, args, op, **options)
        case "watch" | "watch_key" | "observe":
            watches[name] = await done(getattr(db, op)(*args, **options))
            return None
        case "next" | "leader":
            return await done(watches[name].next(**options))
        case "position":
            return watches[name].position
        case "lock" | "try_lock":
            guards[name] = guard = await done(getattr(db, op)(*args, **options))
            return guard and guard.fence
        case "held":
            return guards[name].held
        case "release":
            return await done(guards[name].release())
    return await done(getattr(db, op)(*args, **options))


async def answer(line):
    request = json.loads(line)
    number = request.pop("id")
    try:
        result = plain(await perform(**request))
    except latitude.LatitudeError as error:
        result = plain(error) | ({"message": error.message} if request["op"] == "connect" else {})
    except TypeError as error:
        result = {"error": "ARGUMENT_INVALID", "unknown": False, "message": str(error)}
    except Exception as error:
        result = {"error": repr(error)}
    with printing:
        print(json.dumps({"id": number, "result": result}), flush=True)


for fault in faults:
    plant(fault)
loop = asyncio.new_event_loop()
threading.Thread(target=loop.run_forever, daemon=True).start()
for line in sys.stdin:
    if mode == "asyncio":
        asyncio.run_coroutine_threadsafe(answer(line), loop)
    else:
        threading.Thread(target=asyncio.run, args=(answer(line),), daemon=True).start()
