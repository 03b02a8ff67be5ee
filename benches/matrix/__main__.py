"""Parses the flags, and continues in an environment that has the Python packages."""

import argparse
import os
import shutil
import signal
import sys

from . import build
from .features import FEATURES, INTERFACES


def program(name: str) -> str:
    if found := shutil.which(name):
        return os.path.abspath(found)
    raise argparse.ArgumentTypeError(f"{name} is not a program")


def main() -> None:
    names = [*INTERFACES, *FEATURES]
    parser = argparse.ArgumentParser("python3 -m benches.matrix", description=sys.modules[__package__].__doc__)
    parser.add_argument("--latitude", type=program, required=True, metavar="PROGRAM", help="an optimized build")
    parser.add_argument("--redis", type=program, metavar="PROGRAM", help="redis-server, with redis-cli beside it")
    parser.add_argument("--etcd", type=program, metavar="PROGRAM", help="etcd, with etcdctl beside it")
    parser.add_argument("--only", default="", metavar="NAMES", help=f"separated by commas: {', '.join(names)}")
    parser.add_argument("--quick", action="store_true", help="one short round on small inputs, to check the results")
    parser.add_argument("--write", action="store_true", help="put the table into docs/performance.md")
    flags = parser.parse_args()
    only = set(flags.only.split(",")) - {""}
    if unknown := only.difference(names):
        parser.error(f"--only does not know {', '.join(unknown)}: choose from {', '.join(names)}")
    if flags.write and (only or flags.quick or not (flags.redis and flags.etcd)):
        parser.error("--write needs a whole run: pass --redis and --etcd, and neither --only nor --quick")
    build.enter_python()
    # The exception stops the servers, and removes their data.
    signal.signal(signal.SIGTERM, signal.default_int_handler)

    from . import measure, report

    features = [name for name in FEATURES if name in only] or list(FEATURES)
    interfaces = [name for name in INTERFACES if name in only] or list(INTERFACES)
    cells = []
    for cell in measure.cells(flags.latitude, flags.redis, flags.etcd, features, interfaces, quick=flags.quick):
        print(report.line(cell), file=sys.stderr)
        cells.append(cell)
    table = report.table(cells)
    print(table)
    if flags.write:
        report.write(table)


main()
