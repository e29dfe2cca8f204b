"""The files and directories that the image has in common with Kafka's images.

The Containerfile runs this module once. Everything that a container writes is open to all users,
because a Compose file can choose any ``user``.
"""

import shlex
import sys
from pathlib import Path
from typing import Final

from kavka.cli.image import scripts
from kavka.config import volumes
from kavka.runtime.atomic_file import write_file

_WRITABLE: Final = (
    *volumes.DATA_DIRECTORIES,
    "/var/lib/kavka", "/etc/kafka", "/etc/kafka/secrets", "/mnt/shared/config",
    "/opt/kafka/config", "/opt/bitnami/kafka/config", "/etc/confluent/docker",
)  # fmt: skip
_SCRIPT_DIRECTORIES: Final = ("/opt/kafka/bin", "/opt/bitnami/kafka/bin", "/usr/bin")
_CONFIG_DIRECTORIES: Final = ("/etc/kafka", "/opt/kafka/config", "/opt/bitnami/kafka/config")

# Scripts that start another program need bash. Debian's sh drops variables whose names have a
# hyphen, such as KAFKA_LISTENER_NAME_A_SCRAM-SHA-256_SASL_JAAS_CONFIG.
# As a container's first process, bash receives SIGTERM only if it has a trap. A trap on EXIT,
# unlike one on TERM, does not wait for the running command. Python calls exit_on_sigterm().
_ENTRYPOINT: Final = """\
#!/bin/bash
case "${1--}" in
-*) exec /usr/local/bin/kavka-start "$@" ;;
*) exec "$@" ;;
esac
"""

_START: Final = """\
#!/bin/bash
# Start the broker. As in wurstmeister's image, commands can supply some of its variables.
trap : EXIT
set -e
output_of() {
    local output
    output=$(eval "${!1}") && [ -n "$output" ] || {
        echo "kavka: $1 failed or printed nothing. Set the variable that it computes instead" >&2
        exit 1
    }
    printf %s "$output"
}
for command in HOSTNAME_COMMAND PORT_COMMAND; do
    [ -n "${!command}" ] || continue
    value=$(output_of $command)
    for name in "${!KAFKA_@}"; do
        export "$name=${!name//"_{$command}"/"$value"}"
    done
    if [ $command = HOSTNAME_COMMAND ] && [ -z "$KAFKA_ADVERTISED_HOST_NAME$KAFKA_LISTENERS" ]; then
        export KAFKA_ADVERTISED_HOST_NAME=$value
    fi
done
if [ -n "$BROKER_ID_COMMAND" ] && [ -z "$KAFKA_BROKER_ID" ]; then
    KAFKA_BROKER_ID=$(output_of BROKER_ID_COMMAND)
    export KAFKA_BROKER_ID
fi
if [ -n "$RACK_COMMAND" ] && [ -z "$KAFKA_BROKER_RACK" ]; then
    KAFKA_BROKER_RACK=$(output_of RACK_COMMAND)
    export KAFKA_BROKER_RACK
fi
exec env --block-signal=TERM kavka serve "$@"
"""

_HEALTH: Final = """\
#!/bin/sh
# A broker touches its file every few seconds while it serves requests.
if [ -e "$KAVKA_READY_FILE" ]; then
    [ -n "$(find "$KAVKA_READY_FILE" -newermt '30 seconds ago')" ]
    exit
fi
# A container that runs only tools is healthy; one whose broker is yet to start is not. The brokers
# of instances and fixtures do not count: their variable is empty.
for pid in $(pgrep -f 'kavka serve|sh [^ ]*kavka-(entrypoint|start)'); do
    grep -qsxz KAVKA_READY_FILE= "/proc/$pid/environ" || exit 1
done
! env | grep -Eq '^KAFKA_(CFG_)?(ADVERTISED_)?LISTENERS='
"""

_RUN: Final = """\
#!/bin/bash
# The arguments are variables, in the form NAME=VALUE.
trap : EXIT
set -e
for assignment; do export "$assignment"; done
"""
_CONFLUENT_STEPS: Final = """\
/etc/confluent/docker/configure
/etc/confluent/docker/ensure
exec /etc/confluent/docker/launch
"""
_LAUNCH: Final = "exec /usr/local/bin/kavka-start\n"
_NOTHING: Final = (
    "#!/bin/sh\n# Kavka reads its variables when it starts. Others may add steps here.\n"
)

_FILES: Final = {
    "/usr/local/bin/kavka-entrypoint": _ENTRYPOINT,
    "/usr/local/bin/kavka-health": _HEALTH,
    "/usr/local/bin/kavka-start": _START,
    # Apache
    "/etc/kafka/docker/run": _RUN + _LAUNCH,
    "/etc/kafka/docker/launch": _RUN + _LAUNCH,
    "/etc/kafka/docker/bash-config": _NOTHING,
    "/etc/kafka/docker/configure": _NOTHING,
    "/etc/kafka/docker/configureDefaults": _NOTHING,
    "/__cacert_entrypoint.sh": _ENTRYPOINT,
    # Confluent
    "/etc/confluent/docker/run": _RUN + _CONFLUENT_STEPS,
    "/etc/confluent/docker/launch": _RUN + _LAUNCH,
    "/etc/confluent/docker/bash-config": _NOTHING,
    "/etc/confluent/docker/configure": _NOTHING,
    "/etc/confluent/docker/ensure": _NOTHING,
    # Bitnami
    "/opt/bitnami/scripts/kafka/entrypoint.sh": _ENTRYPOINT,
    "/opt/bitnami/scripts/kafka/run.sh": _RUN + _LAUNCH,
    "/opt/bitnami/scripts/kafka/setup.sh": _NOTHING,
    "/entrypoint.sh": _ENTRYPOINT,
    "/run.sh": _RUN + _LAUNCH,
    # wurstmeister
    "/usr/bin/start-kafka.sh": _RUN + _LAUNCH,
}


def install(root: Path) -> None:
    """Create the files and directories under ``root``."""
    files = dict(_FILES)
    python = shlex.quote(sys.executable)
    for script in (*scripts.COMMANDS, *scripts.OWN_COMMANDS):
        command = f"env --block-signal=TERM {python} -P -m kavka.cli.image {script}"
        text = f'#!/bin/bash\nexec {command} "$@"\n'
        for directory in _SCRIPT_DIRECTORIES:
            files[f"{directory}/{script}"] = files[f"{directory}/{script}.sh"] = text
    for name, text in files.items():
        # Testcontainers and older Compose files edit Confluent's steps before they run them.
        _write(root, name, text, 0o777 if name.startswith("/etc/confluent/") else 0o755)
    _write(root, "/zookeeper.properties", "", 0o666)  # Testcontainers overwrites it
    for directory in _CONFIG_DIRECTORIES:  # the images' manuals pass these to the console tools
        for role in ("consumer", "producer"):
            _write(root, f"{directory}/{role}.properties", "", 0o666)
    # Rust's Testcontainers module puts its start script here. The sticky bit protects bin/.
    (root / "opt/kafka").chmod(0o1777)
    for name in _WRITABLE:
        path = root / name.lstrip("/")
        path.mkdir(parents=True, exist_ok=True)
        path.chmod(0o777)


def _write(root: Path, name: str, text: str, mode: int) -> None:
    path = root / name.lstrip("/")
    path.parent.mkdir(parents=True, exist_ok=True)
    write_file(path, text.encode())
    path.chmod(mode)  # regardless of the umask


if __name__ == "__main__":
    install(Path("/"))
