"""The logging of a local ZooKeeper: INFO and above to standard error, with any logging library.

Apache's releases use Logback from 3.8 on, and Log4j 1 before. Unless they are configured, Logback
writes DEBUG lines to standard output, and Log4j writes nothing.
"""

from pathlib import Path
from typing import Final

from kavka.runtime import paths
from kavka.runtime.atomic_file import write_file

DEBIAN_LOGGER: Final = "slf4j-simple.jar"

_CONNECTIONS: Final = "org.apache.zookeeper.server.NIOServerCnxn"  # logs each health check at INFO
_TIME: Final = "yyyy-MM-dd HH:mm:ss,SSS"
_LOGBACK_FILE: Final = "logback.xml"
_LOGBACK: Final = f"""\
<configuration>
  <appender name="stderr" class="ch.qos.logback.core.ConsoleAppender">
    <target>System.err</target>
    <encoder><pattern>%d %p %c - %m%n</pattern></encoder>
  </appender>
  <logger name="{_CONNECTIONS}" level="WARN"/>
  <root level="INFO"><appender-ref ref="stderr"/></root>
</configuration>
"""
_LOG4J_FILE: Final = "log4j.properties"
_LOG4J: Final = f"""\
log4j.rootLogger=INFO, stderr
log4j.logger.{_CONNECTIONS}=WARN
log4j.appender.stderr=org.apache.log4j.ConsoleAppender
log4j.appender.stderr.Target=System.err
log4j.appender.stderr.layout=org.apache.log4j.PatternLayout
log4j.appender.stderr.layout.ConversionPattern=%d %p %c - %m%n
"""


def configure(home: Path) -> None:
    """Write the files that :func:`java_options` refers to."""
    write_file(home / _LOGBACK_FILE, _LOGBACK.encode())
    write_file(home / _LOG4J_FILE, _LOG4J.encode())


def files(home: Path) -> list[Path]:
    """Return the files that :func:`configure` writes."""
    return [home / _LOGBACK_FILE, home / _LOG4J_FILE]


def is_configured(home: Path) -> bool:
    """Return whether :func:`configure` has written to ``home``."""
    path = home / _LOGBACK_FILE
    return paths.is_file(path) and path.read_bytes() == _LOGBACK.encode()


def java_options(home: Path) -> list[str]:
    """Return the options for all the libraries. Each library ignores the options of the others."""
    home = home.absolute()
    return [
        f"-Dlogback.configurationFile={(home / _LOGBACK_FILE).as_uri()}",
        f"-Dlog4j.configuration={(home / _LOG4J_FILE).as_uri()}",
        "-Dorg.slf4j.simpleLogger.showDateTime=true",
        f"-Dorg.slf4j.simpleLogger.dateTimeFormat={_TIME}",
        "-Dorg.slf4j.simpleLogger.showThreadName=false",
        f"-Dorg.slf4j.simpleLogger.log.{_CONNECTIONS}=warn",
    ]
