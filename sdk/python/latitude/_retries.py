"""Limits on retries, so that they do not multiply the load of a busy cluster."""

import random

from ._wait import now

_TOKENS_MAX = 1000.0
_TOKENS_PER_SECOND = 10.0
_TOKENS_PER_SUCCESS = 0.1


class Budget:
    """The tokens of one client. A retry after overload or a timeout costs one. The caller holds the client's lock."""

    def __init__(self) -> None:
        self._tokens, self._refilled_at = _TOKENS_MAX, now()

    def take(self, retries: int = 1) -> bool:
        """Returns whether the retries may be sent. The cost has a cap, so that any number is possible in time."""
        at, cost = now(), min(retries, _TOKENS_MAX / 2)
        self._add((at - self._refilled_at) * _TOKENS_PER_SECOND)
        self._refilled_at = at
        if self._tokens < cost:
            return False
        self._tokens -= cost
        return True

    def earn(self, successes: int) -> None:
        self._add(successes * _TOKENS_PER_SUCCESS)

    def refund(self) -> None:
        """Returns the token of a retry that has succeeded."""
        self._add(1)

    def _add(self, tokens: float) -> None:
        self._tokens = min(self._tokens + tokens, _TOKENS_MAX)


def backoff(failures: int, retry_after_ms: int, *, first: float, most: float) -> float:
    """The seconds to wait after this many failures. They double from `first` to `most`, and have jitter."""
    pause = min(first * (1 << min(failures - 1, 16)), most)
    return max(retry_after_ms / 1000, pause) * random.uniform(1, 1.5)
