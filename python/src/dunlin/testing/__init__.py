"""Real clusters for tests, whose nodes can be killed, restarted and paused.

With pytest, use the fixtures `dunlin_cluster` and `dunlin_client`, which need no import.
"""

from .cluster import Cluster, Node

__all__ = ["Cluster", "Node"]
