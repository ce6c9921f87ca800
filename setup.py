"""Compiles the modules that every request passes, if LICRAFT_COMPILE is 1; else they are Python.

A class that msgspec reads or writes cannot be in one of them: mypyc drops what its definition says
beside the fields. There is no hand-written C extension, because no single step dominates a request.
"""

import gc
import os
import re
import subprocess
import sys
from collections import Counter, defaultdict
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from setuptools import Extension, setup
from setuptools.command.build_ext import build_ext

HOT = """
    licraft/api/access.py
    licraft/api/http/decoding.py
    licraft/api/http/encoding.py
    licraft/api/endpoint.py
    licraft/api/protocol.py
    licraft/core/seats/borrowing.py
    licraft/core/leases.py
    licraft/core/product_version.py
    licraft/core/seats/ledger.py
    licraft/server/checkout/eligibility/policy_evaluator.py
    licraft/server/checkout/acquisition/admission.py
    licraft/server/checkout/eligibility/pricing.py
    licraft/server/checkout/model/responses.py
    licraft/server/checkout/model/acquire_request.py
    licraft/server/checkout/checkout_handler.py
    licraft/server/checkout/heartbeat.py
    licraft/server/checkout/grant_responder.py
    licraft/server/checkout/license_proofs.py
    licraft/server/checkout/model/id_generator.py
    licraft/server/checkout/acquisition/acquire.py
    licraft/server/checkout/acquisition/wait_evaluator.py
    licraft/server/checkout/modes/seat_modes.py
    licraft/server/checkout/model/grant_plan.py
    licraft/server/checkout/quotas/claim_cache.py
    licraft/server/events/denials.py
    licraft/server/consensus/server_lease.py
    licraft/server/license/expiry.py
    licraft/server/license/manager.py
    licraft/server/seats/borrower.py
    licraft/server/seats/feature_queue.py
    licraft/server/seats/grants.py
    licraft/server/seats/heartbeat_entries.py
    licraft/server/seats/lender.py
    licraft/server/seats/queue_order.py
    licraft/server/seats/ledger_file.py
    licraft/server/seats/tokens.py
    licraft/server/seats/wait_queue.py
    licraft/server/seats/waiters.py
"""

FLAGS = ["-fno-plt", "-Wno-error", "-Werror=implicit-function-declaration"]
"""Call Python's C API directly, and do not fail for a new compiler's harmless warning."""
SKIPPED_GCC_PASSES = """
    dse if-conversion if-conversion2 ipa-modref ipa-pure-const ipa-reference move-loop-invariants
    thread-jumps tree-bit-ccp tree-dominator-opts tree-dse tree-fre tree-loop-optimize tree-pta
    tree-reassoc tree-sink tree-slsr tree-sra
"""
"""They take 30% of GCC's time at -O1, and gain next to nothing in code that mostly calls Python's
API. Even -O3, which takes three times as long, saves only 1% of a request's instructions."""
BATCHES = 6
"""The modules are compiled in batches, because each run of the compiler parses the same headers."""
MAX_JOBS = 4
"""Limits memory use, also in a container that may use only a fraction of the CPUs that it sees."""

COLD_FUNCTION = re.compile(r"^\w.*\bCPy\w+(?:_top_level__|_gen___\w+)\(.*\) \{$", re.MULTILINE)
"""A module's initialization or a part of a coroutine: much code that is not worth optimizing."""
DEFINE_UNOPTIMIZED = """
#ifdef __clang__
#define UNOPTIMIZED __attribute__((optnone, noinline))
#else
#define UNOPTIMIZED __attribute__((optimize("O0", "wrapv")))
#endif
"""


def generate_extensions() -> list[Extension]:
    """Translate the hot modules to C. Return their shared library, then a shim for each module."""
    from mypyc.build import mypycify  # Only a compiled build has mypy installed.

    paths = HOT.split()
    print(f"licraft: compiling {len(paths)} modules, about 30 s on two cores", file=sys.stderr)
    arguments = ["--config-file=packaging/mypyc.ini", *paths]
    extensions = mypycify(arguments, opt_level="1", debug_level="0", multi_file=True)
    gc.freeze()  # Collecting mypy's syntax trees would take seconds, at the latest on exit.
    return extensions


def split_evenly(sources: list[Path]) -> list[list[Path]]:
    """Split source files into batches of about equal size."""
    batches: list[list[Path]] = [[] for _ in range(BATCHES)]
    for source in sorted(sources, key=os.path.getsize, reverse=True):
        min(batches, key=lambda batch: sum(map(os.path.getsize, batch))).append(source)
    return [batch for batch in batches if batch]


def group_shims(shims: list[Extension]) -> list[list[Extension]]:
    """Group the shims so that no group has two with the same file name, and thus entry point."""
    seen: Counter[str] = Counter()
    groups = defaultdict(list)
    for shim in shims:
        name = shim.name.rpartition(".")[2]
        seen[name] += 1
        groups[seen[name]].append(shim)
    return list(groups.values())


class ParallelBuildExt(build_ext):
    """Compiles the sources of one extension in parallel, which setuptools cannot do."""

    def build_extensions(self) -> None:
        """Build the shared library and the shims."""
        # An earlier build may have compiled other modules, which would hide their Python source.
        for stale in Path(self.build_lib).rglob("*.so"):
            stale.unlink()
        library, *shims = self.extensions
        sources = list(map(Path, library.sources))
        modules = [source for source in sources if source.name.startswith("__native")]
        runtime = [source for source in sources if source not in modules]
        flags = ["-O1", *self.if_accepted([f"-fno-{name}" for name in SKIPPED_GCC_PASSES.split()])]
        # mypyc's runtime library has the only tight loops.
        batches = [*((batch, flags) for batch in split_evenly(modules)), (runtime, ["-O2"])]
        with ThreadPoolExecutor(min(os.process_cpu_count() or 1, MAX_JOBS)) as pool:
            objects = [pool.submit(self.compile_batch, library, *each) for each in batches]
            list(pool.map(self.build_shims, group_shims(shims)))
        library.sources, library.extra_objects = [], [each.result() for each in objects]
        self.build_extension(library)

    def if_accepted(self, flags: list[str]) -> list[str]:
        """Return `flags` if the compiler knows them all, and otherwise none."""
        command = [*self.compiler.compiler_so, *flags, "-Werror", "-fsyntax-only", "-x", "c", "-"]
        tried = subprocess.run(command, input=b"int x;\n", capture_output=True)
        return flags if tried.returncode == 0 else []

    def compile_batch(self, library: Extension, batch: list[Path], flags: list[str]) -> str:
        """Compile a batch of sources, and return the object file. A level in CFLAGS overrides."""
        code = "\n".join(source.read_text("utf-8") for source in batch)
        joined = batch[0].with_suffix(".batch.c")
        joined.write_text(
            DEFINE_UNOPTIMIZED + COLD_FUNCTION.sub(r"UNOPTIMIZED \g<0>", code), "utf-8"
        )
        levels = [flag for flag in os.environ.get("CFLAGS", "").split() if flag.startswith("-O")]
        return self.compiler.compile(
            [str(joined)],
            output_dir=self.build_temp,
            include_dirs=library.include_dirs,
            extra_postargs=[*library.extra_compile_args, *FLAGS, *flags, *levels],
        )[0]

    def build_shims(self, shims: list[Extension]) -> None:
        """Build one file with the entry points of all `shims`, and copy it to each one's place."""
        first, *others = shims
        joined = Path(first.sources[0]).with_suffix(".batch.c")
        # Each shim also defines PyInit___init__, which only a compiled package would need.
        parts = (
            Path(shim.sources[0]).read_text("utf-8").replace("PyInit___init__", f"unused{number}")
            for number, shim in enumerate(shims)
        )
        joined.write_text("\n".join(parts), "utf-8")
        first.sources = [str(joined)]
        self.build_extension(first)
        for shim in others:
            target = Path(self.get_ext_fullpath(shim.name))
            target.parent.mkdir(parents=True, exist_ok=True)
            self.copy_file(self.get_ext_fullpath(first.name), str(target))


if os.environ.get("LICRAFT_COMPILE") == "1":
    setup(ext_modules=generate_extensions(), cmdclass={"build_ext": ParallelBuildExt})
else:
    setup()
