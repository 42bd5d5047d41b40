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
    tls: ssl.SSLContext


def _wrong(detail: str) -> DunlinError:
    return error_of("INVALID_CONFIG", detail)


def _variable(name: str) -> str | None:
    return os.environ.get(name, "").strip().strip("\"'") or None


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
    if context is not None:
        file = Path(context).expanduser()
        addresses, pems = _read_context(file)
        if urls is None and not addresses:
            raise _wrong(f'{file} names no HTTP address: add `http = ["HOST:7480"]` to it')
        urls = addresses if urls is None else urls
        ca = ca or pems.get("ca")
        # The certificate may have more rights than the token was meant to give.
        if cert is None and token is None and "cert" in pems and "key" in pems:
            cert = pems["cert"], pems["key"]
    listed = urls.replace(",", " ").split() if isinstance(urls, str) else list(urls or ())
    if not listed:
        raise _wrong("the list of addresses is empty")
    checked = [_checked(url) for url in listed]
    if isinstance(ca, ssl.SSLContext):
        return Settings(checked, token, ca)
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    if any(url.startswith("https:") for url in checked):
        _load(tls, ca or _variable("DUNLIN_CA"), cert)
    return Settings(checked, token, tls)


def _checked(text: str) -> str:
    try:
        url = httpx.URL(text.strip())
    except httpx.InvalidURL as error:
        raise _wrong(f"{text!r} is no address: {error}") from None
    if url.userinfo:
        raise _wrong(f"the address of {url.host} has a user or a password: pass a `token` instead")
    is_port = url.port is None or 0 < url.port < 65536
    if url.scheme not in ("http", "https") or not url.host or not is_port or set("?#") & set(text):
        raise _wrong(f"{text!r} is no address such as https://db1:7480 or http://127.0.0.1:7480")
    if _ROUTE.search(url.path):
        raise _wrong(f"{text!r} is a route: pass the part before /v1/, and `keyspace` by itself")
    return str(url).rstrip("/")


def _dev_context() -> Path:
    """Returns the context file of the latest `dunlin dev`, as the Rust client finds it."""
    for variable, folder in (("XDG_RUNTIME_DIR", "dunlin"), ("HOME", ".local/state/dunlin")):
        if not (root := os.environ.get(variable)):
            continue
        try:
            lines = _text(Path(root, folder, "context")).strip().splitlines()
        except (OSError, ValueError):
            continue
        if lines and not Path(lines[-1].strip()).exists():
            raise error_of("CONNECT", f"the last dev cluster has ended: {_WAYS}")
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
        raise _wrong(f"in {file}, `http` must be a list of texts, and `ca`, `cert` and `key` texts")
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


def _pem(source: FilePath) -> str:
    text = (
        source if isinstance(source, str) and _PEM in source else _text(Path(source).expanduser())
    )
    return "".join(f"{line.strip()}\n" for line in text.splitlines())


def _load(tls: ssl.SSLContext, ca: FilePath | None, cert: tuple[FilePath, FilePath] | None) -> None:
    try:
        if ca is None:
            tls.load_default_certs()
        else:
            tls.load_verify_locations(cadata=_pem(ca))
    except (OSError, ValueError, TypeError) as error:
        raise _wrong(f"cannot use the certificate of the authority (`ca`): {error}") from None
    if cert is None:
        return
    try:
        # The library reads keys only from files. Only this user can read this one.
        with tempfile.NamedTemporaryFile("w", suffix=".pem") as both:
            both.write("".join(map(_pem, cert)))
            both.flush()
            tls.load_cert_chain(both.name)
    except (OSError, ValueError) as error:
        raise _wrong(f"cannot use the client's certificate and key (`cert`): {error}") from None
