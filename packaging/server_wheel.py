"""Packs a static binary as the wheel `dunlin-server`, which installs it as the command `dunlin`."""

import argparse
import base64
import hashlib
import platform
import stat
from pathlib import Path
from zipfile import ZIP_DEFLATED, ZipFile, ZipInfo

# It does not require the client: pip would look up that name on PyPI, where it is not ours.
METADATA = """\
Metadata-Version: 2.4
Name: dunlin-server
Version: {version}
Summary: The server and command line of the Dunlin key-value store
Classifier: Operating System :: POSIX :: Linux
Description-Content-Type: text/markdown
{licenses}
Installs the `dunlin` binary. `dunlin dev` starts a local cluster, and the pytest fixtures of the
Python client use this binary.
"""


def record(path: str, content: bytes) -> str:
    digest = base64.urlsafe_b64encode(hashlib.sha256(content).digest()).rstrip(b"=")
    return f"{path},sha256={digest.decode()},{len(content)}\n"


def pack(folder: Path, version: str, binary: Path, licenses: list[Path]) -> None:
    name = f"dunlin_server-{version}"
    info, script = f"{name}.dist-info", f"{name}.data/scripts/dunlin"
    systems = ("manylinux2014", "manylinux_2_17", "musllinux_1_1")
    platforms = [f"{it}_{platform.machine()}" for it in systems]
    tags = "".join(f"Tag: py3-none-{it}\n" for it in platforms)
    header = "Wheel-Version: 1.0\nGenerator: dunlin\nRoot-Is-Purelib: false\n"
    listed = "".join(f"License-File: {it.name}\n" for it in licenses)
    files = {
        script: binary.read_bytes(),
        **{f"{info}/licenses/{it.name}": it.read_bytes() for it in licenses},
        f"{info}/METADATA": METADATA.format(version=version, licenses=listed).encode(),
        f"{info}/WHEEL": (header + tags).encode(),
    }
    records = "".join(record(*it) for it in files.items())
    files[f"{info}/RECORD"] = f"{records}{info}/RECORD,,\n".encode()
    with ZipFile(folder / f"{name}-py3-none-{'.'.join(platforms)}.whl", "w") as wheel:
        for path, content in files.items():
            entry = ZipInfo(path)
            entry.external_attr = (stat.S_IFREG | (0o755 if path == script else 0o644)) << 16
            wheel.writestr(entry, content, ZIP_DEFLATED)


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("folder", type=Path)
    parser.add_argument("version")
    parser.add_argument("binary", type=Path)
    parser.add_argument("licenses", type=Path, nargs="+")
    pack(**vars(parser.parse_args()))
