"""An instance's systemd unit. The user installs a copy, because Kavka never runs as root for it."""

import os
import shlex
import sys
from pathlib import Path
from typing import Final

from kavka.management.instances.home import os_user_name
from kavka.management.instances.instance import Instance
from kavka.management.instances.zookeeper import locations
from kavka.runtime import children
from kavka.runtime.atomic_file import write_file

_SYSTEM_UNITS: Final = Path("/etc/systemd/system")


def unit(folder: Path, instance: Instance) -> str:
    """Return the unit that runs an instance with this installation of Kavka."""
    # An upgrade changes a link to the environment. Python itself is a link that must stay.
    python = Path(sys.executable).parent.resolve() / Path(sys.executable).name
    _, *arguments = children.python_command("kavka", "instance")
    command = _quoted(python, *arguments)
    target = _quoted(instance.id, "--home", folder.parent).replace("$", "$$")
    variables = (f"{name}={path}" for name, path in locations(os.environ).items())
    capabilities = "~" if os.getuid() == 0 else ""  # root may rely on them for files and ports
    return f"""\
[Unit]
Description=Kavka instance {instance.id}
After=network-online.target
Wants=network-online.target
RequiresMountsFor={_quoted(*sorted({folder, folder.resolve(), python}))}
ConditionPathExists={str(folder).replace("%", "%%")}

[Service]
User={os_user_name()}
Environment={_quoted(*variables)}
ExecStart={command} run {target}
# A failure is ignored, because the supervisor keeps trying.
ExecStartPost=-{command} wait {target} --supervisor $MAINPID
TimeoutStartSec=infinity
Restart=on-failure
OOMPolicy=continue
# The supervisor stops the brokers. If it is killed, the next supervisor adopts them.
KillMode=process
TimeoutStopSec=180
LimitNOFILE=100000
CapabilityBoundingSet={capabilities}
LockPersonality=true
NoNewPrivileges=true
RestrictAddressFamilies=AF_INET AF_INET6 AF_NETLINK AF_UNIX
RestrictNamespaces=true
RestrictRealtime=true
RestrictSUIDSGID=true
SystemCallArchitectures=native
SystemCallFilter=@system-service
SystemCallErrorNumber=EPERM

[Install]
WantedBy=multi-user.target
"""


def write_unit(folder: Path, instance: Instance) -> None:
    """Write the unit into the instance's directory."""
    write_file(folder / _name(folder), unit(folder, instance).encode())


def removal_commands(folder: Path) -> list[str]:
    """Return the commands that uninstall a deleted instance's unit, if it is installed."""
    installed = _SYSTEM_UNITS / _name(folder)
    try:
        is_its_own = str(folder.parent) in installed.read_text(errors="replace")
    except OSError:
        is_its_own = installed.resolve().parent == folder.resolve()  # a link, as up to 0.8.0
    if not is_its_own:
        return []
    enabled = _SYSTEM_UNITS.glob(f"*.wants/{installed.name}")
    paths = shlex.join(map(str, (installed, *enabled)))
    return [f"sudo rm {paths}", "sudo systemctl daemon-reload"]


def _name(folder: Path) -> str:
    return f"kavka-{folder.name}.service"


def _quoted(*words: object) -> str:
    escapes = str.maketrans({"%": "%%", "\\": "\\\\", '"': '\\"'})
    return " ".join(f'"{str(each).translate(escapes)}"' for each in words)
