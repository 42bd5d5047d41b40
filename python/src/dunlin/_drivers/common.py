"""What both drivers share: requests for httpx, and the translation of its errors."""

from __future__ import annotations

import re
import ssl
import time
from abc import ABC, abstractmethod
from collections.abc import AsyncIterator, Callable, Iterator, Mapping
from contextlib import contextmanager
from typing import NoReturn

import httpx

from .._core import process
from .._core.io import Broken, Message, NotSent, Rejected, Stream, Untrusted
from .._direct import IDLE_SECONDS, MAX_IDLE, TIMED_OUT, encode
from .._tls import Tls

# Each watch has a connection, so the pool must not make requests wait for one.
LIMITS = httpx.Limits(
    max_connections=None, max_keepalive_connections=MAX_IDLE, keepalive_expiry=IDLE_SECONDS
)
# The alerts with which a server aborts the handshake because of the client's certificate.
_REJECTION = re.compile(r"_ALERT_(\w*CERTIFICATE\w*|UNKNOWN_CA|ACCESS_DENIED|DECRYPT_ERROR)")


def httpx_request(
    message: Message, content: bytes | Iterator[bytes] | AsyncIterator[bytes]
) -> httpx.Request:
    send = message.send_timeout
    timeout = {"connect": send, "pool": send, "write": send, "read": message.head_timeout}
    headers = [(name.encode(), text.encode()) for name, text in message.headers.items()]
    return httpx.Request(
        message.method,
        message.base + message.path,
        headers=headers,
        content=content,
        extensions={"timeout": timeout},
    )


@contextmanager
def translated() -> Iterator[None]:
    try:
        yield
    except (httpx.ConnectError, httpx.ConnectTimeout, httpx.PoolTimeout) as error:
        raise NotSent(str(error) or "the connection timed out") from None
    except httpx.TimeoutException:
        raise Broken(TIMED_OUT) from None
    except (httpx.TransportError, ssl.SSLError) as error:
        raise Broken(str(error) or "the connection broke") from None


def _diagnosed(error: NotSent | Broken, tls: Tls) -> Exception:
    """Recognizes a failed handshake. In TLS 1.3, the client learns of it only as it reads."""
    text = str(error)
    stale = f". The changed files are not in use: {tls.failure}" if tls.failure else ""
    if alert := _REJECTION.search(text):
        reason, way = alert[1].lower().replace("_", " "), "renew `cert` with the cluster's CA"
        return Rejected(f"it refuses the client's certificate ({reason}): {way}{stale}")
    if isinstance(error, NotSent) and "CERTIFICATE_VERIFY_FAILED" in text:
        way = "Pass the cluster's certificate authority as `ca`"
        if "expired" in text or "not yet valid" in text:
            way = "Check this machine's clock, and the dates of the node's certificate and `ca`"
        return Untrusted(f"{text}. {way}{stale}")
    if isinstance(error, NotSent) and "WRONG_VERSION_NUMBER" in text:
        return Untrusted(f"{text}. This port does not speak TLS")
    return error


class HttpxStream:
    def __init__(self, request: httpx.Request, response: httpx.Response, message: Message) -> None:
        # The transport looks at this again when it begins to read the body.
        request.extensions["timeout"]["read"] = message.body_timeout
        self._response = response
        self.status = response.status_code
        self.headers: Mapping[str, str] = response.headers
        self.is_mock = "network_stream" not in response.extensions
        self._process = process.current()

    def raw_headers(self) -> list[tuple[bytes, bytes]]:
        return self._response.headers.raw

    def __del__(self, current: Callable[[], object] = process.current) -> None:
        if self._process != current():
            process.leak(self)


class Driver(ABC):
    _tls: Tls
    _is_direct: bool
    is_mock: bool
    now = staticmethod(time.monotonic)

    def wall(self) -> float:
        return time.time()

    def credentials(self) -> object:
        return self._tls.current()

    async def send(self, message: Message) -> Stream:
        try:
            if self._is_direct and (request := encode(message)):
                return await self._send_directly(request, message)
            return await self._send_by_httpx(message)
        except (NotSent, Broken) as error:
            if str(error) == TIMED_OUT and self._is_direct:
                # A balancer that has forgotten one connection has probably forgotten them all.
                self._discard_idle()
            raise _diagnosed(error, self._tls) from None

    @abstractmethod
    def _discard_idle(self) -> None: ...

    @abstractmethod
    async def _send_directly(self, request: bytes, message: Message) -> Stream: ...

    @abstractmethod
    async def _send_by_httpx(self, message: Message) -> Stream: ...

    def __reduce__(self) -> NoReturn:
        way = "create one in each worker, such as in the `initializer` of a process pool"
        raise TypeError(f"a client of Dunlin cannot be pickled: {way}")
