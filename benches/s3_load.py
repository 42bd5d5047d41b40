"""The same S3 requests for any store on loopback, for `compare.py`. All use presigned URLs."""

import hashlib
import hmac
import random
import re
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path
from urllib.parse import quote, urlencode, urlsplit
from urllib.request import Request, urlopen

from peers import output

PART_BYTES = 8 << 20
OBJECTS = 500
# Its arguments are the method, a file of paths, and a seed. Garage recognizes equal bodies.
WRK_SCRIPT = """
function init(words)
  method, paths, count = words[1], {}, tonumber(words[3])
  for path in io.lines(words[2]) do paths[#paths + 1] = path end
end
function request()
  count = count + 1
  local body = method == "PUT" and string.format("%016d", count) .. string.rep("v", 4080) or nil
  return wrk.format(method, paths[count % #paths + 1], nil, body)
end
"""


@dataclass
class Bucket:
    url: str
    keys: tuple[str, str]
    folder: Path

    def signed(self, method: str, key: str, query: dict[str, str] | None = None) -> str:
        now, address = time.strftime("%Y%m%dT%H%M%SZ", time.gmtime()), urlsplit(f"{self.url}/{key}")
        scope = f"{now[:8]}/garage/s3/aws4_request"
        fields = (query or {}) | {
            "X-Amz-Algorithm": "AWS4-HMAC-SHA256",
            "X-Amz-Credential": f"{self.keys[0]}/{scope}",
            "X-Amz-Date": now,
            "X-Amz-Expires": "3600",
            "X-Amz-SignedHeaders": "host",
        }
        text = urlencode(sorted(fields.items()), quote_via=quote)
        request = f"{method}\n{address.path}\n{text}\nhost:{address.netloc}\n\nhost\n"
        hashed = hashlib.sha256(f"{request}UNSIGNED-PAYLOAD".encode()).hexdigest()
        signature = f"AWS4{self.keys[1]}".encode()
        for part in [*scope.split("/"), f"AWS4-HMAC-SHA256\n{now}\n{scope}\n{hashed}"]:
            signature = hmac.digest(signature, part.encode(), "sha256")
        return f"{address.geturl()}?{text}&X-Amz-Signature={signature.hex()}"

    def send(self, method: str, key: str, query: dict[str, str], body: bytes = b"") -> str:
        """Returns the body of the response, or else its ETag."""
        kind = {"Content-Type": "application/octet-stream"}
        with urlopen(Request(self.signed(method, key, query), body, kind, method=method)) as answer:
            text = str(answer.read().decode() or answer.headers["ETag"])
        if "<Error>" in text:
            sys.exit(text)
        return text

    def fill(self) -> None:
        with ThreadPoolExecutor(16) as threads:
            list(
                threads.map(
                    lambda it: self.send("PUT", str(it), {}, random.randbytes(4096)), range(OBJECTS)
                )
            )

    def small(self, method: str, clients: int, seconds: int) -> float:
        """Returns the requests per second, with objects of 4 KiB."""
        script, paths = self.folder / "s3.lua", self.folder / "paths"
        script.write_text(WRK_SCRIPT)
        paths.write_text(
            "".join(f"/{self.signed(method, str(it)).split('/', 3)[3]}\n" for it in range(OBJECTS))
        )
        load = ["-t1", f"-c{clients}", f"-d{seconds}s", "-s", script, self.url]
        told = output("wrk", *load, "--", method, paths, random.getrandbits(30))
        if "Non-2xx" in told:
            sys.exit(f"requests have failed:\n{told}")
        return float(re.findall(r"Requests/sec:\s+(\S+)", told)[0])

    def multipart(self, mib: int) -> float:
        """Returns the MB/s of an upload with four parts in flight, including its completion."""
        parts = [random.randbytes(PART_BYTES) for _ in range((mib << 20) // PART_BYTES)]
        began = time.monotonic()
        created = self.send("POST", "parts", {"uploads": ""})
        upload = {"uploadId": re.findall("<UploadId>(.*?)<", created)[0]}

        def put(number: int) -> str:
            etag = self.send(
                "PUT", "parts", upload | {"partNumber": str(number)}, parts[number - 1]
            )
            return f"<Part><PartNumber>{number}</PartNumber><ETag>{etag}</ETag></Part>"

        with ThreadPoolExecutor(4) as threads:
            listed = "".join(threads.map(put, range(1, len(parts) + 1)))
        self.send(
            "POST",
            "parts",
            upload,
            f"<CompleteMultipartUpload>{listed}</CompleteMultipartUpload>".encode(),
        )
        return (mib << 20) / 1e6 / (time.monotonic() - began)

    def list_millis(self, after: str) -> float:
        began = time.monotonic()
        if self.send("GET", "", {"list-type": "2", "start-after": after}).count("<Key>") != 1_000:
            sys.exit("the page is not full")
        return (time.monotonic() - began) * 1e3
