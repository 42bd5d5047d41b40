"""Objects and names for the S3 clients."""

import random

import pytest

BODIES = {"empty": b"", "small": random.Random(1).randbytes(900)}
# Above the threshold for multipart uploads of every SDK.
LARGE = random.Random(2).randbytes(17 << 20)

NAMES = {
    "space": "run 1.csv",
    "plus": "run+1.csv",
    "percent": "run%201.csv",
    "utf8": "rün/日本.csv",
}
"""The first three turn into each other if a name is decoded once too often or too seldom."""

HIVE_FOLDER, DECODED_FOLDER = "hour=12%3A00/", "hour=12:00/"

each_name = pytest.mark.parametrize("name", NAMES.values(), ids=NAMES)


def put_names(bucket):
    for name in NAMES.values():
        bucket.put(name, name.encode())
