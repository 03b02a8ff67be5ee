"""Installs and builds the drivers in the user's cache, so that the checkout stays clean."""

import os
import shutil
import subprocess
import sys
import tomllib
from pathlib import Path

HERE = Path(__file__).resolve().parent
ROOT = HERE.parent.parent
CACHE = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache") / "latitude/matrix"


def enter_python() -> None:
    """Starts this program again in its own environment, unless it runs there. The SDK is that of the checkout."""
    venv, sdk = CACHE / "python", ROOT / "sdk/python"
    if Path(sys.prefix).resolve() == venv.resolve():
        return
    project = tomllib.loads((sdk / "pyproject.toml").read_text())["project"]
    packages = [*project["dependencies"], *project["optional-dependencies"]["django"], "-r", "requirements.txt"]
    python = venv / "bin/python"
    _run(HERE, sys.executable, "-m", "venv", venv)
    _run(HERE, python, "-m", "pip", "install", "--quiet", "--disable-pip-version-check", *packages)
    # The user's settings could name another cluster, or change a server.
    settings = ("LATITUDE_", "ETCD", "REDISCLI_")
    environment = {name: value for name, value in os.environ.items() if not name.startswith(settings)}
    environment["PYTHONPATH"] = os.pathsep.join([str(ROOT), str(sdk)])
    os.execve(python, [str(python), "-m", "benches.matrix", *sys.argv[1:]], environment)


def typescript() -> list[str]:
    """The command of the driver."""
    driver = _npm_package(HERE, CACHE / "typescript")
    sdk = _npm_package(ROOT / "sdk/typescript", CACHE / "typescript-sdk")
    _run(sdk, "node_modules/.bin/tsc", "--project", "tsconfig.build.json", "--noCheck")
    if not (link := driver / "node_modules/latitude").exists():
        link.symlink_to(sdk)
    return ["node", str(driver / "driver.ts")]


def go() -> list[str]:
    """The command of the driver."""
    _run(HERE, "go", "build", "-o", CACHE / "go-driver", ".")
    return [str(CACHE / "go-driver")]


def _npm_package(source: Path, copy: Path) -> Path:
    shutil.rmtree(copy / "src", ignore_errors=True)
    shutil.copytree(source, copy, ignore=shutil.ignore_patterns("node_modules", "dist"), dirs_exist_ok=True)
    _run(copy, "npm", "install", "--prefer-offline", "--no-audit", "--no-fund", "--loglevel", "error")
    return copy


def _run(directory: Path, *command: str | Path) -> None:
    subprocess.run(command, cwd=directory, stdout=sys.stderr, check=True)
