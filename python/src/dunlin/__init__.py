"""A client of the Dunlin key-value store, blocking and for asyncio.

>>> db = dunlin.Client()  # finds the running `dunlin dev`
>>> version = db.put("greeting", "hello", ttl=60)
>>> db.get("greeting")
b'hello'
"""

from . import op
from ._base import new_idempotency_key
from .aio import AsyncClient, AsyncLock, AsyncReader, AsyncWatch
from .blocking import Client, Lock, Reader, Watch
from .errors import (
    AccessDenied,
    BatchError,
    ConditionFailed,
    DunlinError,
    InvalidRequest,
    LockLost,
    LockTaken,
    NotFound,
    OutcomeUnknown,
    Unavailable,
)
from .merging import AsyncMap, AsyncSet, Map, Set
from .results import Attempt, Current, Entry, Event, Written

__version__ = "0.1.3"

__all__ = [
    "AccessDenied",
    "AsyncClient",
    "AsyncLock",
    "AsyncMap",
    "AsyncReader",
    "AsyncSet",
    "AsyncWatch",
    "Attempt",
    "BatchError",
    "Client",
    "ConditionFailed",
    "Current",
    "DunlinError",
    "Entry",
    "Event",
    "InvalidRequest",
    "Lock",
    "LockLost",
    "LockTaken",
    "Map",
    "NotFound",
    "OutcomeUnknown",
    "Reader",
    "Set",
    "Unavailable",
    "Watch",
    "Written",
    "new_idempotency_key",
    "op",
]
