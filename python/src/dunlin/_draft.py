"""Writes a file so that a crash leaves the old one or the new one, as `durable/` does in Rust."""

import errno
import os
import secrets
import shutil
from contextlib import ExitStack, suppress
from pathlib import Path


class Draft:
    """A file that gets its name in `commit`. A device or a pipe is written to directly."""

    def __init__(self, target: str | os.PathLike[str]) -> None:
        self._temporary: Path | None = None
        if os.path.exists(target) and not os.path.isfile(target):
            self.file = Path(target).open("wb")  # noqa: SIM115
            return
        self._path = Path(target).resolve()
        self._temporary = self._path.with_name(f".dunlin-{secrets.token_hex(8)}")
        # The old file may be a secret.
        mode = 0o600 if self._path.exists() else 0o666
        self.file = open(  # noqa: SIM115
            self._temporary, "xb", opener=lambda path, flags: os.open(path, flags, mode)
        )

    def commit(self) -> None:
        """Puts the file into its place, durably."""
        self.file.flush()
        if self._temporary is None:
            return
        with suppress(FileNotFoundError):
            shutil.copymode(self._path, self._temporary)
        _sync(self.file.fileno())
        self.file.close()
        if os.name != "posix":
            self._temporary.replace(self._path)
            return
        with ExitStack() as stack:
            # ext4 may trim the old file before the rename is durable, unless it is still open.
            with suppress(OSError):
                old = os.open(self._path, getattr(os, "O_PATH", os.O_RDONLY))
                stack.callback(os.close, old)
            self._temporary.replace(self._path)
            try:
                folder = os.open(self._path.parent, os.O_RDONLY)
            except PermissionError:
                os.sync()
            else:
                stack.callback(os.close, folder)
                _sync(folder)

    def close(self) -> None:
        """Discards the draft, unless it was committed."""
        try:
            self.file.close()
        finally:
            if self._temporary is not None:
                self._temporary.unlink(missing_ok=True)


def _sync(descriptor: int) -> None:
    try:
        os.fsync(descriptor)
    except OSError as error:
        # Some network file systems cannot sync a folder.
        if error.errno not in (errno.EINVAL, errno.ENOTSUP):
            raise
