"""A user saves her name, and the next page must show it.

The bug: the page reads at `one`, to be fast. With --fixed it reads in the user's session.

    dunlin chaos run --seeds 0..3 -- python profile_page.py
"""

import sys

import dunlin

IS_FIXED = "--fixed" in sys.argv


def save(db: dunlin.Client, name: str) -> str | None:
    """Returns the session token, for a cookie."""
    session = db.session()
    session.put("user:7", name, level="quorum")
    return session.session_token


def show(db: dunlin.Client, cookie: str | None) -> bytes | None:
    if IS_FIXED:
        return db.session(cookie).get("user:7")
    return db.get("user:7", level="one")


with dunlin.Client() as db:
    for number in range(100):
        name = f"Ada {number}"
        shown = show(db, save(db, name))
        assert shown == name.encode(), f"saved {name!r}, but the page shows {shown!r}"
