"""The steps that remain until a new pool serves its first application.

The terminal and the web UI both show the steps that `GET /v1/pool` lists.
"""

from dataclasses import dataclass

from licraft.core.licenses.license import CodeStatus
from licraft.core.seats.ledger import CheckoutLedger
from licraft.schema.pool import SetupStep
from licraft.server.checkout.license_proofs import ProofIssuer
from licraft.server.context import ServerContext
from licraft.server.health.checks import HealthChecks

_REJECTION_S = 10.0
"""An application that rejects its seats has checked them in within this time."""
_USABLE = (CodeStatus.VALID, CodeStatus.NOT_STARTED)
_LICENSE_STEPS = (
    SetupStep(
        "send_request",
        "send your vendor the license request: `licraft license request > request.txt`",
    ),
    SetupStep(
        "install_license",
        "install the license that your vendor sends back: `licraft license install FILE`",
    ),
)


@dataclass(eq=False, repr=False)
class SetupProgress:
    """Determines what a new pool's administrator has to do next."""

    _context: ServerContext
    _ledger: CheckoutLedger
    _proofs: ProofIssuer
    _health: HealthChecks

    def has_first_use(self) -> bool:
        """Return whether the pool is still marked as new, although this server's seats were used.

        The ledger keeps a feature's count when it drops to 0, so checkouts need not report here.
        """
        if not (self._context.state.is_new and self._ledger.in_use):
            return False
        if self._proofs.has_issued_proof or not self._proofs.failures.has_occurred:
            return True
        accepted_s = self._context.clock.wall() - _REJECTION_S
        return any(checkout.granted_at_s < accepted_s for checkout in self._ledger)

    def list_next_steps(self) -> list[SetupStep]:
        """Return the remaining steps in order. An established pool has none."""
        state = self._context.state
        config = self._context.config
        if not state.is_new or self.has_first_use():
            return []
        if not (state.license.sequence or config.vendor_keys or config.license_file):
            return []  # A site that has no lease from its parent yet.
        steps = list(_LICENSE_STEPS) if self._needs_license() else []
        if self._health.has_access_tokens:  # Otherwise the pool serves only its own machine.
            file = f"{state.pool}.licraft"
            text = (
                f"connect the desktops: copy {file} into each one's license directory, or install "
                "it with `licraft connect`. If `licraft setup` has not given you that file, "
                "`licraft pool connection` prints it"
            )
            steps.append(SetupStep("connect_desktops", text))
        return steps

    def _needs_license(self) -> bool:
        state = self._context.state
        if state.uplink is not None:
            return False
        has_seats = any(seats.status in _USABLE for seats in state.table.features.values())
        return not has_seats or bool(self._health.list_proof_alerts())
