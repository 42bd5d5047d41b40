"""Real clusters for tests, whose nodes can be killed, restarted and paused.

With pytest, use the fixtures `dunlin_cluster`, `dunlin_client` and `dunlin_environment`, which need
no import.
"""

from .cluster import Cluster, Node

__all__ = ["Cluster", "Node"]
