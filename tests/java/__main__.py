"""Download and compile what the default tests need of Java: ``python -m tests.java``.

The tests would do so on demand, but with one Maven run per release, for which all workers wait.
"""

from tests.java import RELEASES, fetch, java_for, own_classes

fetch(*RELEASES, "4.4", "streams-4.3", "compiler")
own_classes()
java_for(RELEASES[-1])
