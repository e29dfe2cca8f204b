"""conda-forge's Windows build of CPython, run by Wine.

Debian 12 has Wine 8, which lacks three things that every supported Windows has. They are filled in
here, outside Kavka.
"""

from pathlib import Path

import pytest

from tests.platforms.environments import (
    CACHE,
    INSTALL,
    TEST_TOOLS,
    Environment,
    cached,
    from_conda_forge,
    install_inputs,
    run,
)
from tests.support.prerequisites import require_programs

VARIABLES = {
    "WINEPREFIX": str(CACHE / "wine"),
    "WINEDEBUG": "-all",
    # Python's `platform` module crashes Wine's WMI (wbemprox), and works without it. The others
    # would open dialogs or write to the user's desktop menu.
    "WINEDLLOVERRIDES": "wbemprox,winedbg.exe,winemenubuilder.exe,mscoree,mshtml=d",
}
# Ends this prefix's Windows processes afterwards: one left behind would hold the output open.
WINE = (
    "sh",
    "-c",
    'wine "$@"; status=$?; wineserver --kill; wineserver --wait; exit $status',
    "sh",
)
WITHOUT_COPYFILE2 = "import _winapi; vars(_winapi).pop('CopyFile2', None)\n"


def create_prefix(directory: Path) -> None:
    run(*WINE, "winecfg", "-v", "win10", env=VARIABLES)
    # Every extension written in Rust imports ProcessPrng. An older function does the same job.
    library = directory / "drive_c/windows/system32/bcryptprimitives.dll"
    if not library.exists():
        exports = directory / "bcryptprimitives.def"
        exports.write_text("EXPORTS\nProcessPrng = advapi32.SystemFunction036\n")
        run("ld", "-m", "i386pep", "--shared", "--entry=0", "-o", library, exports)


def windows_python(version: str) -> Path:
    try:
        return from_conda_forge(f"python={version}", "win-64")
    except pytest.fail.Exception as error:
        if "No candidates were found for python" in str(error):
            pytest.skip(f"conda-forge offers no Python {version} for Windows")
        raise


def windows_environment(version: str, wheel: Path) -> Environment:
    """Return a virtual environment into which Windows' own pip has installed the wheel."""
    require_programs("wine", "ld")
    base = windows_python(version)
    (base / "Lib/sitecustomize.py").write_text(WITHOUT_COPYFILE2)
    name = f"windows-{version}"
    environment = Environment([*WINE, CACHE / name / "Scripts/python.exe"], VARIABLES)

    pip = ("-m", "pip", *INSTALL)

    def create(directory: Path) -> None:
        run(*WINE, base / "python.exe", "-m", "venv", directory, env=VARIABLES)
        environment.run(*pip, wheel, *TEST_TOOLS)

    cached("wine", VARIABLES, create_prefix)
    cached(name, install_inputs(), create)
    environment.run(*pip, "--force-reinstall", "--no-deps", wheel)
    return environment
