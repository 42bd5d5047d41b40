"""The two kinds of `Io`: one that blocks and has threads, and one for asyncio.

What `_direct` does not send goes through the transports of httpx, not its clients. A client would
decode stored values, keep cookies, and send requests through the proxy of the environment.
"""
