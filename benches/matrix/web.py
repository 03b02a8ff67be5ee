"""Our HTTP API and etcd's JSON gateway, both through Python's `http.client`."""

import json
import time
from collections.abc import Iterable
from typing import Any
from urllib.parse import urlencode

from .driver import Driver, blocking
from .features import Job
from .python import LOCK_SECONDS, POLL_SECONDS
from .stores import Etcd, Latitude, etcd_puts, etcd_span, etcd_text


def _correct(value: str, rows: Iterable[Any]) -> int:
    return sum(row.get("value") == value for row in rows)


def ours(store: Latitude) -> Driver:
    request, post = store.server.request, store.server.post

    def path(job: Job) -> str:
        return f"/v1/kv/{job.keyspace}/{job.key}"

    def put(job: Job, query: str = "") -> int:
        return "version" in json.load(request("PUT", path(job) + query, job.value.encode()))

    def puts(job: Job) -> list[object]:
        return [{"keyspace": job.keyspace, "key": key, "put": job.value} for key in job.keys]

    def batch(job: Job) -> int:
        return sum(result["status"] == 200 for result in post("/v1/batch", {"operations": puts(job)})["results"])

    def get_many(job: Job) -> Any:
        return post("/v1/get-many", {"keyspace": job.keyspace, "keys": job.keys})["results"]

    def scan(job: Job) -> int:
        query, total = {"prefix": job.prefix, "limit": len(job.keys)}, 0
        while True:
            page = json.load(request("GET", f"/v1/kv/{job.keyspace}?{urlencode(query)}"))
            total += _correct(job.value, page["rows"])
            if "next" not in page or total == len(job.keys):
                return total
            query["next"] = page["next"]

    def transaction(job: Job) -> int:
        conditions = [{"keyspace": job.keyspace, "key": row["key"], "changed": row["changed"]} for row in get_many(job)]
        return len(job.keys) * ("reason" not in post("/v1/commit", {"conditions": conditions, "writes": puts(job)}))

    def lock(job: Job) -> int:
        name = f"/v1/kv/locks/{job.key}"
        while "fence" not in (taken := post(name, {"lock": "", "ttl": f"{LOCK_SECONDS}s"})):
            time.sleep(POLL_SECONDS)
        return "reason" not in post(name, {"unlock": taken["fence"]})

    def watch(job: Job, query: str, body: dict[str, str]) -> int:
        events: list[Any] = []
        for line in request("POST", f"/v1/watch/{job.keyspace}?prefix={job.prefix}&{query}", json.dumps(body).encode()):
            if line.startswith(b"data:"):
                events += json.loads(line[5:])["events"]
            if len(events) >= len(job.keys):
                break
        store.server.disconnect()
        return _correct(job.value, events)

    return blocking(
        store,
        {
            "get": lambda job: request("GET", path(job)).read() == job.value.encode(),
            "put": put,
            "keep_expiry": lambda job: put(job, "?keep_expiry=true"),
            "batch": batch,
            "get_many": lambda job: _correct(job.value, get_many(job)),
            "scan": scan,
            "transaction": transaction,
            "counter_add": lambda job: "sum" in post(path(job), {"add": 1}),
            "register_add": lambda job: "sum" in post(path(job), {"add": 1}),
            "contains": lambda job: job.elements[-1] in json.dumps(post(path(job), {"part": job.elements[-1:]})),
            "lock": lock,
            "watch": lambda job: watch(job, "initial=true", {}),
            "every_change": lambda job: watch(job, "every_change=true", {"position": job.position}),
        },
    )


def peer(store: Etcd) -> Driver:
    post = store.server.post

    def read(job: Job, span: dict[str, str]) -> int:
        return _correct(etcd_text(job.value), post("/v3/kv/range", span)["kvs"])

    def get_many(job: Job) -> list[Any]:
        reply = store.transact([{"request_range": {"key": etcd_text(key)}} for key in job.keys])
        return [response["response_range"]["kvs"][0] for response in reply["responses"]]

    def transaction(job: Job) -> int:
        unchanged = [{"key": row["key"], "target": "MOD", "mod_revision": row["mod_revision"]} for row in get_many(job)]
        return len(store.transact(etcd_puts(job.keys, job.value), unchanged)["responses"])

    def lock(job: Job) -> int:
        lease = post("/v3/lease/grant", {"TTL": LOCK_SECONDS})["ID"]
        held = post("/v3/lock/lock", {"name": etcd_text(f"lock-{job.key}"), "lease": lease})
        post("/v3/lease/revoke", {"ID": lease})
        return "key" in held

    def every_change(job: Job) -> int:
        events: list[Any] = []
        body = {"create_request": etcd_span(job) | {"start_revision": job.position, "prev_kv": True}}
        for line in store.server.request("POST", "/v3/watch", json.dumps(body).encode()):
            events += json.loads(line)["result"].get("events", [])
            if len(events) >= len(job.keys):
                break
        store.server.disconnect()
        return _correct(etcd_text(job.value), (event["kv"] for event in events))

    return blocking(
        store,
        {
            "get": lambda job: read(job, {"key": etcd_text(job.key)}),
            "put": lambda job: (
                "header" in post("/v3/kv/put", {"key": etcd_text(job.key), "value": etcd_text(job.value)})
            ),
            "batch": lambda job: len(store.transact(etcd_puts(job.keys, job.value))["responses"]),
            "get_many": lambda job: _correct(etcd_text(job.value), get_many(job)),
            "scan": lambda job: read(job, etcd_span(job)),
            "transaction": transaction,
            "lock": lock,
            "every_change": every_change,
        },
    )
