"""The names that modules of `licraft.client` had in earlier releases, which applications import.

An old name yields the module itself, not a copy of its names, so old pickles load and patches take
effect. It is resolved on first use, because several of these modules are imported lazily.

The list is frozen: remove no name, and add none when an internal module moves.
"""

from __future__ import annotations

import sys
from importlib import import_module
from importlib.machinery import ModuleSpec
from types import ModuleType

_PACKAGE = "licraft.client"

MOVED_MODULES = {
    # Version 0.1.0.
    "aio": "async_client",
    "contact": "network.hedging",
    "grants": "checkouts.checkout",
    "keeper": "checkouts.held_seats",
    "pace": "checkouts.heartbeat_timing",
    "renewing": "checkouts.heartbeats",
    "routes": "network.servers",
    "tenure": "checkouts.validity",
    "threads": "sync_client",
    "wires": "network.liveness",
    # Version 0.3.
    "arguments": "argument_validation",
    "async_seats": "async_client",
    "hints": "typing_compat",
    "introduction": "client_info",
    "offline_answers": "local.offline_errors",
    "own_thread": "loop_thread",
    "paths": "admin.base",
    "program": "default_client",
    "sharing": "checkouts.shared_checkouts",
    "teller": "callbacks",
    "waiting": "checkout_future",
    "wishes": "checkouts.checkout_requests",
    # Up to version 0.6.0.
    "_alternatives": "checkouts.alternatives",
    "_api_paths": "admin.base",
    "_argument_validation": "argument_validation",
    "_blocking": "admin.base",
    "_ca_expiry": "network.ca_expiry",
    "_callbacks": "callbacks",
    "_checkout_future": "checkout_future",
    "_checkout_requests": "checkouts.checkout_requests",
    "_client_info": "client_info",
    "_configured_pools": "network.configured_pools",
    "_crash_recovery": "checkouts.crash_recovery",
    "_default_client": "default_client",
    "_loop_thread": "loop_thread",
    "_maintenance_methods": "admin.methods",
    "_offline_errors": "local.offline_errors",
    "_parent_pool": "admin.parent_pool",
    "_pool_router": "checkouts.pool_router",
    "_release_methods": "admin.methods",
    "_shared_checkouts": "checkouts.shared_checkouts",
    "_tls_sessions": "network.tls_sessions",
    "_typing": "typing_compat",
    "absence": "checkouts.absence",
    "administration": "admin.methods",
    "answers": "network.answers",
    "booking": "admin.booking",
    "checkout": "checkouts.checkout",
    "checkout_hedging": "checkouts.checkout_hedging",
    "connecting": "network.connecting",
    "connection": "network.connection",
    "events": "admin.events",
    "faults": "network.faults",
    "grant_renewal": "checkouts.grant_renewal",
    "heartbeat_timing": "checkouts.heartbeat_timing",
    "heartbeats": "checkouts.heartbeats",
    "hedging": "network.hedging",
    "held_seats": "checkouts.held_seats",
    "license_terms": "proofs.license_terms",
    "liveness": "network.liveness",
    "local_codes": "local.local_codes",
    "local_errors": "local.local_errors",
    "local_licenses": "local.local_licenses",
    "machine_id_command": "local.machine_id_command",
    "offline": "local.offline",
    "offline_calls": "local.offline_calls",
    "proof": "proofs.proof",
    "proof_renewal": "checkouts.proof_renewal",
    "proxy": "network.proxy",
    "seats": "checkouts.seats",
    "servers": "network.servers",
    "transport": "network.transport",
    "validity": "checkouts.validity",
    # Moved before any release had them, but 1.0.0 was released with these names.
    "_activation_service": "local.activation_service",
    "_token_fingerprint": "network.token_fingerprint",
}


def import_moved_module(name: str) -> ModuleType:
    """Return the module that was once `licraft.client.<name>`, or raise AttributeError."""
    if name not in MOVED_MODULES:
        raise AttributeError(f"module {_PACKAGE!r} has no attribute {name!r}")
    return import_module(f"{_PACKAGE}.{MOVED_MODULES[name]}")


class _MovedModuleImporter:
    """The finder and loader for `import licraft.client.<old name>`."""

    def find_spec(self, name: str, path: object, target: object = None) -> ModuleSpec | None:
        package, _, module = name.rpartition(".")
        if package != _PACKAGE or module not in MOVED_MODULES:
            return None
        return ModuleSpec(name, self)  # type: ignore[arg-type]  # `importlib.abc` is slow to import.

    def create_module(self, spec: ModuleSpec) -> ModuleType:
        module = import_moved_module(spec.name.rpartition(".")[2])
        spec.loader_state = module.__spec__
        return module

    def exec_module(self, module: ModuleType) -> None:
        # The import system has just replaced the module's own spec with that of the old name.
        if (spec := module.__spec__) and spec.name != module.__name__:
            module.__spec__ = spec.loader_state


def install() -> None:
    """Make the old names importable. The importer comes last, so it sees only failed imports."""
    sys.meta_path.append(_MovedModuleImporter())
