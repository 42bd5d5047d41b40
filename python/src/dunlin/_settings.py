"""Finds the nodes of a cluster, and what is needed to get in."""

from __future__ import annotations

import ipaddress
import os
import re
import ssl
import tempfile
import tomllib
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

import httpx

from ._core.operations import FilePath
from ._tls import Tls, Track
from .errors import DunlinError, error_of

_PEM = "-----BEGIN"
# A base URL may have a path, for a proxy. But if that path is an API route, a node would read the
# route that the client appends as part of a key.
_ROUTE = re.compile(r"^/v1/kv/*$|/v1/(kv|watch|replicas)/[^/]")
_MAX_FILE_BYTES = 4 << 20
_WAYS = "start one with `dunlin dev`, or pass its addresses, or set DUNLIN_URL or DUNLIN_CONTEXT"


@dataclass(frozen=True)
class Settings:
    """How to reach a cluster."""

    urls: list[str]
    token: str | None
    tls: Tls


class _Default(str):
    """Tells the default of an argument from the same text that a caller has passed."""


DEFAULT_KEYSPACE: str = _Default("default")


def _wrong(detail: str) -> DunlinError:
    return error_of("INVALID_CONFIG", detail)


def _variable(name: str) -> str | None:
    return os.environ.get(name, "").strip().strip("\"'") or None


def keyspace(given: str) -> str:
    """Completes the argument `keyspace` from the environment."""
    return (_variable("DUNLIN_KEYSPACE") or "default") if given is DEFAULT_KEYSPACE else given


def find(
    urls: str | Sequence[str] | None,
    context: FilePath | None,
    token: str | None,
    ca: FilePath | ssl.SSLContext | None,
    cert: tuple[FilePath, FilePath] | None,
) -> Settings:
    """Completes the arguments of a client from the environment."""
    token = _variable("DUNLIN_TOKEN") if token is None else token.strip()
    if token is not None and not (token and token.isascii() and token.isprintable()):
        raise _wrong("the token is empty or damaged: pass what `dunlin token create` prints")
    if urls is None and context is None:
        urls = _variable("DUNLIN_URL")
        context = None if urls else _variable("DUNLIN_CONTEXT") or _dev_context()
    file = None if context is None else Path(context).expanduser().absolute()
    pems: dict[str, FilePath] = {}
    if file is not None:
        addresses, pems = _read_context(file)
        if urls is None and not addresses:
            raise _wrong(f'{file} names no HTTP address: add `http = ["HOST:7480"]` to it')
        urls = addresses if urls is None else urls
    listed = urls.replace(",", " ").split() if isinstance(urls, str) else list(urls or ())
    if not listed:
        raise _wrong("the list of addresses is empty")
    checked = [_checked(url) for url in listed]
    if isinstance(ca, ssl.SSLContext):
        return Settings(checked, token, Tls(lambda _: ca))
    if not any(url.startswith("https:") for url in checked):
        return Settings(checked, token, Tls(lambda _: ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)))
    own_ca, usual_ca = (_anchored(it) if it else None for it in (ca, _variable("DUNLIN_CA")))
    own_cert = None if cert is None else [_anchored(it) for it in cert]

    def load(track: Track) -> ssl.SSLContext:
        if file is not None and file.is_file():
            # A file that is being rewritten may lack some fields.
            pems.update(_read_context(track(file))[1])
        chain = own_cert
        # The certificate may have more rights than the token was meant to give.
        if chain is None and token is None and "cert" in pems and "key" in pems:
            chain = [pems["cert"], pems["key"]]
        return _load(own_ca or pems.get("ca") or usual_ca, chain, track)

    return Settings(checked, token, Tls(load))


def _anchored(source: FilePath) -> FilePath:
    """Makes a path independent of later changes of the working directory."""
    is_path = isinstance(source, os.PathLike) or (isinstance(source, str) and _PEM not in source)
    return Path(source).expanduser().absolute() if is_path else source


def _checked(text: str) -> str:
    try:
        url = httpx.URL(text.strip())
    except httpx.InvalidURL as error:
        raise _wrong(f"{text!r} is not a valid address: {error}") from None
    if url.userinfo:
        raise _wrong(f"the address of {url.host} has a user or a password: pass a `token` instead")
    is_port = url.port is None or 0 < url.port < 65536
    if url.scheme not in ("http", "https") or not url.host or not is_port or set("?#") & set(text):
        raise _wrong(f"{text!r} is no address such as https://db1:7480 or http://127.0.0.1:7480")
    if _ROUTE.search(url.path):
        raise _wrong(f"{text!r} is a route: pass the part before /v1/, and `keyspace` separately")
    return str(url).rstrip("/")


def _dev_context() -> Path:
    """Returns the context file of the latest `dunlin dev`, as the Rust client finds it."""
    for variable, folder in (("XDG_RUNTIME_DIR", "dunlin"), ("HOME", ".local/state/dunlin")):
        if not (root := os.environ.get(variable)):
            continue
        try:
            lines = _text(Path(root, folder, "context")).strip().splitlines()
        except OSError, ValueError:
            continue
        if lines and not Path(lines[-1].strip()).exists():
            raise error_of("CONNECT", f"the last dev cluster has stopped: {_WAYS}")
        if lines:
            return Path(lines[-1].strip())
    raise error_of("CONNECT", f"no cluster is known: {_WAYS}")


def _text(file: Path) -> str:
    with file.open("rb") as opened:
        raw = opened.read(_MAX_FILE_BYTES + 1)
    if len(raw) > _MAX_FILE_BYTES:
        raise ValueError("it has more than 4 MiB")
    return raw.decode("utf-16" if raw[:2] in (b"\xff\xfe", b"\xfe\xff") else "utf-8-sig")


def _read_context(file: Path) -> tuple[list[str], dict[str, FilePath]]:
    """Returns the addresses, and the paths or texts of `ca`, `cert` and `key`."""
    try:
        fields = tomllib.loads(_text(file))
    except (OSError, ValueError) as error:
        raise _wrong(f"cannot use the context file {file}: {error}") from None
    addresses = fields.get("http", [])
    pems = {name: fields[name] for name in ("ca", "cert", "key") if name in fields}
    if not isinstance(addresses, list) or not all(
        isinstance(text, str) for text in (*addresses, *pems.values())
    ):
        raise _wrong(
            f"in {file}, `http` must be a list of strings, and `ca`, `cert` and `key` strings"
        )
    is_dev = file.with_name("dev.toml").exists()
    return (
        [_with_scheme(address.strip(), is_dev) for address in addresses],
        {name: text if _PEM in text else file.parent / text for name, text in pems.items()},
    )


def _with_scheme(address: str, is_dev: bool) -> str:
    """Nodes speak TLS, except those of a dev cluster that only this machine reaches."""
    if "://" in address:
        return address
    try:
        is_plain = (
            is_dev and ipaddress.ip_address(address.rpartition(":")[0].strip("[]")).is_loopback
        )
    except ValueError:
        is_plain = False
    return f"http://{address}" if is_plain else f"https://{address}"


def _pem(source: FilePath, track: Track) -> str:
    text = source if isinstance(source, str) else _text(track(Path(source)))
    return "".join(f"{line.strip()}\n" for line in text.splitlines())


def _load(ca: FilePath | None, cert: list[FilePath] | None, track: Track) -> ssl.SSLContext:
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    try:
        if ca is None:
            tls.load_default_certs()
        else:
            tls.load_verify_locations(cadata=_pem(ca, track))
    except (OSError, ValueError, TypeError) as error:
        raise _wrong(f"cannot use the certificate authority (`ca`): {error}") from None
    if cert is None:
        return tls
    try:
        # The library reads keys only from files. Only this user can read this one.
        with tempfile.NamedTemporaryFile("w", suffix=".pem") as both:
            both.write("".join(_pem(it, track) for it in cert))
            both.flush()
            tls.load_cert_chain(both.name)
    except (OSError, ValueError) as error:
        raise _wrong(f"cannot use the client's certificate and key (`cert`): {error}") from None
    return tls
