"""All logic of the client: requests, retries, batches, scans, files, watches and locks.

Nothing here opens a socket, sleeps or starts a thread. The coroutines await only the `Io` that they
are given. That of asyncio suspends them. The blocking one never does, so the blocking client runs
each coroutine to its end in one step, without an event loop.
"""
