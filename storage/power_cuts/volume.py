"""A file system in a loop image that can lose power."""

import fcntl
import os
import struct
import subprocess
from pathlib import Path

# FS_IOC_SHUTDOWN, and its flag to write neither data nor the journal.
SHUTDOWN = 0x8004587D
NO_LOG_FLUSH = 2
IMAGE_BYTES = 1 << 30


class Volume:
    """Creates an image beside `path`, and mounts it there."""

    def __init__(self, path: Path, kind: str, options: str) -> None:
        self.path, self.image, self.options = path, path.with_suffix(".img"), options
        path.mkdir()
        with self.image.open("xb") as image:
            image.truncate(IMAGE_BYTES)
        subprocess.run([f"mkfs.{kind}", "-q", self.image], check=True)
        self.mount()

    def mount(self) -> None:
        subprocess.run(["mount", "-o", f"loop,{self.options}", self.image, self.path], check=True)

    def unmount(self) -> None:
        subprocess.run(["umount", self.path], check=True)

    def cut(self) -> None:
        """Loses all that has not reached the image. Mount the volume again afterwards."""
        folder = os.open(self.path, os.O_RDONLY | os.O_DIRECTORY)
        try:
            # Without the mount, this would shut down a file system of the machine.
            device = os.fstat(folder).st_dev
            loop = Path(f"/sys/dev/block/{os.major(device)}:{os.minor(device)}/loop/backing_file")
            if not loop.exists() or not self.image.samefile(loop.read_text().rstrip("\n")):
                raise RuntimeError(f"{self.image} is not mounted on {self.path}")
            fcntl.ioctl(folder, SHUTDOWN, struct.pack("I", NO_LOG_FLUSH))
        finally:
            os.close(folder)
