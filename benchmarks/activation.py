"""Benchmark the CPU time of an activation as the number of sold keys grows.

Each size has its own `licraft vendor activation serve` process, whose keys all have one activated
machine and a free place. Rounds are interleaved, and each activation uses a new connection, as
nginx does. The service syncs every activation to disk before it responds.

Usage: python -m benchmarks.activation [--keys 1000 100000] [--rounds 5] [--activations 200]
"""

import json
import os
import socket
import statistics
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager
from http.client import HTTPConnection
from pathlib import Path

from benchmarks.support.reporting import make_argument_parser, report_results
from licraft.activation.directory import ServiceDirectory
from licraft.activation.keys import derive_key, identify_sale
from licraft.activation.store import Activation, Order, Sale, Store
from licraft.licensing.codes import make_code
from licraft.licensing.keys import generate

_MACHINE_ID = "M1-S36C1F214-K728C2A5D-4F27"


def _fill(path: Path, count: int) -> list[str]:
    directory = ServiceDirectory.create(path, "https://activate.example.com")
    code = make_code(generate(), feature="cad", count=1, pool_key=directory.key.public)
    directory.save_product("cad", code)
    keys = [derive_key(directory, str(number)) for number in range(count)]
    with closing(Store(path)) as store, store.transaction():
        for number, id in enumerate(map(identify_sale, keys)):
            store.save(Sale(id, str(number), "cad", 2, 0, False, 0))
            store.save(Order(str(number), id, "", 0))
            store.save(Activation(id.hex(), id, "first", "first", 0))
    return keys


@contextmanager
def _serve(path: Path) -> Iterator[tuple[int, int]]:
    with socket.create_server(("127.0.0.1", 0)) as probe:
        port = probe.getsockname()[1]
    command = [sys.executable, "-m", "licraft", "vendor", "activation", "serve", "--dir", str(path)]
    with subprocess.Popen(
        [*command, f"--listen=127.0.0.1:{port}"], stdout=subprocess.PIPE
    ) as child:
        try:
            assert child.stdout
            child.stdout.readline()
            yield child.pid, port
        finally:
            child.terminate()


def _read_cpu_ms(pid: int) -> float:
    return int(Path(f"/proc/{pid}/schedstat").read_text().split()[0]) / 1e6


def _measure_cpu_ms(pid: int, port: int, keys: list[str]) -> float:
    before_ms = _read_cpu_ms(pid)
    for key in keys:
        body = {"key": key, "feature": "cad", "machine": [os.urandom(8).hex()], "host": "second"}
        body["machine_id"] = _MACHINE_ID
        with closing(HTTPConnection("127.0.0.1", port)) as connection:
            connection.request("POST", "/v1/activations", json.dumps(body))
            if (response := connection.getresponse()).status != 201:
                raise RuntimeError(response.read())
    return (_read_cpu_ms(pid) - before_ms) / len(keys)


def main() -> None:
    """Run the benchmark, print the table, and write the JSON results."""
    parser = make_argument_parser(__doc__)
    parser.add_argument("--keys", type=int, nargs="+", default=[1000, 100_000])
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--activations", type=int, default=200)
    options = parser.parse_args()
    needed = options.rounds * options.activations
    if min(options.keys) < needed:
        parser.error(f"each of --keys must be at least {needed}")
    found: dict[int, list[float]] = {count: [] for count in options.keys}
    with tempfile.TemporaryDirectory() as temporary, ExitStack() as stack:
        paths = {count: Path(temporary, str(count)) for count in found}
        keys = {count: _fill(paths[count], count)[:: count // needed][:needed] for count in found}
        servers = {count: stack.enter_context(_serve(paths[count])) for count in found}
        for turn in range(options.rounds):
            for count, times in found.items():
                times.append(_measure_cpu_ms(*servers[count], keys[count][turn :: options.rounds]))
    rows = [
        [f"{count:,}", *(f"{choose(times):.2f}" for choose in (statistics.median, min, max))]
        for count, times in found.items()
    ]
    what = f"CPU ms per activation, in {options.rounds} rounds of {options.activations}:"
    report_results(options, what, ["keys", "median", "lowest", "highest"], rows, found)


if __name__ == "__main__":
    main()
