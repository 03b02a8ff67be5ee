"""Closes a client that the application has dropped."""

import os
import sys
import warnings
from collections.abc import Callable

from . import _janitor
from ._nodes import Nodes


class Owner:
    """Lives as long as a call is possible: every `Context` refers to it, and the threads of links do not."""

    def __init__(self, nodes: Nodes) -> None:
        self._nodes, self._pid = nodes, os.getpid()

    # During the exit, the globals of this module may be gone.
    def __del__(self, is_finalizing: Callable[[], bool] = sys.is_finalizing) -> None:
        if is_finalizing() or os.getpid() != self._pid or self._nodes.is_closed:
            return
        _janitor.submit(self._nodes.close)
        text = f"unclosed Latitude client of {','.join(self._nodes.url.seeds)}: keep one client, and close it"
        warnings.warn(text, ResourceWarning, stacklevel=2, source=self)
