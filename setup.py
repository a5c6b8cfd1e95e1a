"""Build entry point: passes the extensions and the dashboard build from build/ to setuptools.

Static settings are in pyproject.toml. This file is needed because the extension list is computed,
the engine must be compiled before the extension that links it, and the dashboard must be built
before it is packaged.
"""

from __future__ import annotations

import os
import sys
from pathlib import Path

from setuptools import find_packages, setup
from setuptools.command.build import build
from setuptools.command.build_py import build_py

ROOT = Path(__file__).resolve().parent
os.chdir(ROOT)
sys.path.insert(0, str(ROOT / "build"))

# build/ is not a package: `build` is the name of PyPA's front end.
import dashboard  # noqa: E402
import extensions  # noqa: E402
import notices  # noqa: E402


class BuildModules(build_py):
    """A `build_py` command that also packages the dashboard."""

    def run(self) -> None:
        """Build the dashboard first, unless the Makefile does that in another job."""
        if os.environ.get("NEUROCACHE_SKIP_EXTENSIONS") != "1":
            dashboard.build_dashboard()
        super().run()


class BuildWithNotices(build):
    """A `build` command that adds the notices of what the wheel links and bundles."""

    def run(self) -> None:
        """Write the notices last, when the contents are known."""
        super().run()
        package = Path(self.build_lib, "neuro")
        notices.write(notices.describe_wheel(package), package)


setup(
    packages=[*find_packages(include=["neuro", "neuro.*"]), extensions.PACKAGE],
    package_dir={extensions.PACKAGE: "_core"},
    ext_modules=extensions.extension_modules(),
    cmdclass={
        "build": BuildWithNotices,
        "build_ext": extensions.BuildExtensions,
        "build_py": BuildModules,
    },
    options={"build": {"build_base": extensions.BUILD_BASE}},
)
