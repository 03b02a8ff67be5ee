"""Compares the SDK with plain unary gRPC: eventual reads of one key, with 64 calls in flight.

Usage: bench.py HOST:PORT
"""

import asyncio
import sys
import time

import grpc

import latitude.aio
from latitude.v1 import latitude_pb2 as pb
from latitude.v1 import types_pb2 as types

IN_FLIGHT, SECONDS, ROUNDS = 64, 2, 3


async def measure(call, totals):
    started, cpu = time.monotonic(), time.process_time()

    async def work():
        while time.monotonic() < started + SECONDS:
            await call()
            totals[0] += 1

    await asyncio.gather(*(work() for _ in range(IN_FLIGHT)))
    totals[1] += time.monotonic() - started
    totals[2] += time.process_time() - cpu


async def main(address):
    db = await latitude.aio.connect(f"latitude://{address}")
    await db.put("bench", "v" * 100)
    channel = grpc.aio.insecure_channel(address)
    execute = channel.unary_unary("/latitude.v1.Latitude/Execute", pb.Command.SerializeToString, pb.Reply.FromString)
    calls = {
        "unary": lambda: execute(pb.Command(get=pb.Get(key=b"bench"), level=types.LEVEL_EVENTUAL), timeout=10),
        "sdk": lambda: db.get("bench", level="eventual"),
    }
    totals = {name: [0, 0.0, 0.0] for name in calls}
    for _ in range(ROUNDS):
        for name, call in calls.items():
            await measure(call, totals[name])
    for name, (count, seconds, cpu) in totals.items():
        print(f"{name}: {count / seconds:.0f} operations per second, {cpu / count * 1e6:.0f} µs of CPU each")
    await channel.close()


asyncio.run(main(sys.argv[1]))
