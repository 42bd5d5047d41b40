"""Real clusters for tests, which fail on purpose.

With pytest, use the fixtures `dunlin_cluster`, `dunlin_client` and `dunlin_environment`, which need
no import.
"""

from .cluster import Cluster, Node
from .faults import Fault, Faults

__all__ = ["Cluster", "Fault", "Faults", "Node"]
