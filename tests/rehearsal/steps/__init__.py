"""The manual's procedures. Importing a module lists its steps."""

from tests.rehearsal.step import STEPS
from tests.rehearsal.steps import credentials, kafka, machines, partitions, recovery

__all__ = ["STEPS", "credentials", "kafka", "machines", "partitions", "recovery"]
