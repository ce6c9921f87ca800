"""Installs license files in the pool, and keeps this server's copy of the installed one.

A server may have two license files: the one that its configuration names, and its copy from before.
When it begins to act it compares them with the installed file. Of each vendor's files the one with
the greater number wins (`next_file`). Of two with the same number the installed one stays, and the
difference is reported.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path

from licraft.core.codec import encode_entry
from licraft.core.commands import Entry, InstallLicense, LicenseConflict
from licraft.core.license import (
    CodeStatus,
    LicenseCode,
    LicenseFile,
    packed,
    text_digest,
)
from licraft.core.outcomes import Code, Effect, Outcome
from licraft.core.product_version import too_old
from licraft.core.state import PoolState
from licraft.errors import LicenseError, NotExecuted, ProposalError, TextError
from licraft.licensing.codes import read_code
from licraft.licensing.keys import VendorPublicKey
from licraft.licensing.license_file import parse_license_file, read_license_file
from licraft.licensing.paste import PREFIX, split_codes
from licraft.monitoring.alerts import alert, group_params
from licraft.monitoring.license_preview import LicensePreview
from licraft.pool_bodies import Concern
from licraft.replication.engine import MAX_COMMAND_BYTES
from licraft.server.license.expiry import Expiry, some
from licraft.server.license.license_copy import previous_of, read_license, replace_text
from licraft.server.license.next_file import Standing, not_newer, standing, with_code, with_file
from licraft.server.license.preview import in_use, preview
from licraft.server.license.terms import Terms, terms_by_version
from licraft.server.log.here import Here
from licraft.server.log.requester import REQUESTER, Requester, audited

log = logging.getLogger(__name__)

_TRIES = 8
_RETRY_S = 1.0
_COPY_RETRY_S = 10.0
_ROOM_BYTES = 64 * 1024  # for the other commands of an entry

Text = str | TextError
"""The text of a file, or the reason why it cannot be read."""

Distribution = tuple[tuple[str, int], ...]
"""Seats by server."""


@dataclass(frozen=True, slots=True)
class Refused:
    """A license file of this server that differs from the installed one of the same number.

    `pools` is the number of the pool's file: another one if that has codes of several vendors.
    """

    source: Path
    sequence: int
    text: str
    pools: int


class LicenseKeeper:
    """Looks after the license files of one server."""

    def __init__(self, here: Here) -> None:
        self._server = here.name
        self._replicated = here.replicated
        self._proposer = here.proposer
        self._keys: Sequence[VendorPublicKey] = here.config.vendor_keys
        self._copy = here.config.data_dir / "license.yaml"
        self._given = here.config.license_file
        self.expiry = Expiry(here)
        # The copy from before, which may be newer than the pool's file that soon replaces it.
        found = read_license(self._copy)
        self._found = None if isinstance(found, TextError) and found.missing else found
        self._acts = False
        self._due = False
        self._looking: asyncio.Task[None] | None = None
        self._following: asyncio.Task[None] | None = None
        # One at a time: two files could be too large for one entry.
        self._installing = asyncio.Lock()
        self._proposed: asyncio.Future[Outcome] | None = None
        self._behind = False
        self._distrusted: frozenset[str] = frozenset()
        self._notes: dict[str, Concern] = {}
        self.refused: Refused | None = None
        self.terms: dict[str, Terms] = {}
        """The licensed version and options by feature; of several versions, the oldest."""
        self._newer: dict[str, list[Terms]] = {}

    @property
    def state(self) -> PoolState:
        """The replicated state, to be read."""
        return self._replicated.state

    @property
    def trouble(self) -> list[Concern]:
        """Alerts about this server's license files and keys."""
        return list(self._notes.values())

    @property
    def vendor_keys(self) -> Sequence[VendorPublicKey]:
        """The keys with which this server checks license codes."""
        return self._keys

    def trusts(self, feature: str) -> bool:
        """Whether this server's vendor keys verify the license codes of a feature."""
        return feature not in self._distrusted

    def terms_of(self, checkout: str, feature: str) -> Terms:
        """The oldest licensed version that serves a checkout, and the options of its codes."""
        right = self.state.rights.held.get(checkout) if feature in self._newer else None
        if right is None or right.version is None:
            return self.terms.get(feature, (None, {}))
        newer, seats = self._newer[feature], self.state.table.features[feature]
        return newer[min(too_old(seats.versions, right.version), len(newer) - 1)]

    # -- following the pool ---------------------------------------------------------------

    def changed(self) -> None:
        """Follow the pool when it has another license file, or another day."""
        if self.state.license.sequence:
            self.expiry.changed()
            by_version = terms_by_version(self.state)
            self.terms = {feature: terms[0] for feature, terms in by_version.items()}
            self._newer = {name: terms for name, terms in by_version.items() if len(terms) > 1}
            self._follow()
        if self.refused and self.refused.pools < self.state.license.sequence:
            self.refused = None
            self._due = True  # The new file may be one of another vendor, and settle nothing.

    def tick(self, *, acts: bool) -> None:
        """Compare this server's files with the pool's when it begins to act, or when asked to."""
        self._due = self._due or (acts and not self._acts)
        self._acts = acts
        if acts and self._due and self._looking is None:
            self._due = False
            self._looking = asyncio.get_running_loop().create_task(self._look())
            self._looking.add_done_callback(self._looked)

    def reread(self, keys: Sequence[VendorPublicKey] | None = None) -> None:
        """Read the configured license file again, and use other vendor keys if there are any.

        If this server does not act now, the file is read once it does.
        """
        if keys is not None:
            self._keys = keys
        self._due = True
        if self.state.license.sequence:
            self._follow()

    # -- installing -----------------------------------------------------------------------

    async def install(self, text: str, alone: bool = False) -> int:
        """Verify a license file and install it in the pool; returns the pool's sequence number.

        Codes of other vendors stay in the pool's file, unless this one is to be `alone`.
        Raises LicenseError if the file is refused, and NotExecuted or OutcomeUnknown if it could
        not be committed.
        """
        file = await asyncio.to_thread(read_license_file, text, self._keys, self.state.pool)
        return await self._follow_up(lambda pools: with_file(pools, file, self._keys, alone))

    async def add_code(
        self, text: str, distribution: Distribution | None, threshold: float | None
    ) -> int:
        """Add a license code to the installed file; returns the sequence number of the new one.

        Nothing changes if the file already has the code. Raises as `install` does.
        """
        code = replace(self._new_code(text), distribution=distribution, threshold=threshold)
        return await self._follow_up(lambda pools: self._with_code(pools, code))

    async def preview(self, text: str, alone: bool = False) -> LicensePreview:
        """List the changes that a license file, or these license codes, would make.

        Raises LicenseError as installing them would.
        """
        state = self.state
        if text.lstrip().startswith(f"{PREFIX}."):
            what, make = "code", partial(self._with_codes, state.license, text)
        else:
            what, make = "file", partial(self._with_file, state.license, text, alone)
        new, installed = await asyncio.to_thread(make), state.license
        if new.sequence <= installed.sequence and not new.says_the_same(installed):
            raise _stale(new, installed.sequence)
        return await asyncio.to_thread(preview, state, new, in_use(state), what)

    def _with_file(self, pools: LicenseFile, text: str, alone: bool) -> LicenseFile:
        """Make the pool's next file with a vendor's file."""
        file = read_license_file(text, self._keys, self.state.pool)
        return with_file(pools, file, self._keys, alone)

    def _with_codes(self, pools: LicenseFile, text: str) -> LicenseFile:
        """Make the pool's next file with the codes in a text."""
        for code in split_codes(text):
            pools = self._with_code(pools, self._new_code(code))
        return pools

    def _with_code(self, pools: LicenseFile, code: LicenseCode) -> LicenseFile:
        """Make the pool's next file with one more code; `pools` itself if it has the code."""
        own = (code.vendor, code.id)
        known = next((known for known in pools.codes if (known.vendor, known.id) == own), None)
        if known is None:
            return with_code(pools, code, self.state.pool, self._keys)
        if known.code == code.code:
            return pools
        raise LicenseError(
            f"another code has the id {code.id} already ({known.count} of {known.feature}): "
            "ask the vendor for a code with an id of its own"
        )

    async def _follow_up(self, follow: Callable[[LicenseFile], LicenseFile]) -> int:
        """Install the file that `follow` makes of the pool's; returns its sequence number."""
        async with self._installing:
            for _ in range(_TRIES):
                pools = self.state.license
                file = await asyncio.to_thread(follow, pools)
                if file is pools:
                    return pools.sequence
                short = await asyncio.to_thread(packed, file)
                outcome = await self._commit(InstallLicense(short, pools.sequence))
                if outcome.effect is not Effect.NONE:
                    return _sequence(file, outcome)
        raise NotExecuted(f"the license file was replaced {_TRIES} times at the same moment")

    def _new_code(self, text: str) -> LicenseCode:
        """Read a license code; raises LicenseError if it can never grant a seat in this pool."""
        state = self.state
        code = read_code(text, self._keys)
        what = f"the code for {code.count} of {code.feature}, id {code.id},"
        match code.status(state.pool, state.pool_day, state.pool_key):
            case CodeStatus.BAD_SIGNATURE:
                raise LicenseError(
                    f"{what} is not signed by a vendor that {self._server} trusts. Was it changed, "
                    "or is its vendor's key missing in `vendor_keys`? Add it, and reload the "
                    "server",
                    cause="untrusted_vendor",
                )
            case CodeStatus.OTHER_POOL if code.pool in (None, state.pool):
                raise LicenseError(
                    f"{what} is bound to the key of another pool: ask the vendor for one for what "
                    "`licraft license request` prints"
                )
            case CodeStatus.OTHER_POOL:
                raise LicenseError(
                    f"{what} is bound to the pool `{code.pool}`; this pool is `{state.pool}`: ask "
                    "the vendor for a code for this pool"
                )
            case CodeStatus.EXPIRED:
                raise LicenseError(
                    f"{what} expired on {code.expires}: ask the vendor for a new one"
                )
        return code

    async def _commit(self, command: InstallLicense) -> Outcome:
        if self.state.restore_parts:
            raise LicenseError(
                "a restore of this pool is incomplete, so some offline and booked seats are still"
                " unknown: run `licraft pool restore` again, which installs the license too"
            )
        proposed = audited(command)
        entry = Entry(self._server, 0, 0, (proposed,))
        size = len(await asyncio.to_thread(encode_entry, entry, self.state.version))
        if size > MAX_COMMAND_BYTES - _ROOM_BYTES:
            raise LicenseError(
                f"the license file is too large to be replicated ({size} bytes as a command, "
                f"at most {MAX_COMMAND_BYTES - _ROOM_BYTES}): have the vendor merge its codes"
            )
        await self._replicated.try_out(proposed)
        if self._proposed is not None:  # An installation that timed out may still be committed.
            await asyncio.wait([self._proposed])
        self._proposed = self._proposer.submit(proposed)
        return await asyncio.shield(self._proposed)

    # -- this server's own files ------------------------------------------------------------

    async def _look(self) -> None:
        """Install a file of this server that is newer than the pool's; report a contradiction."""
        if self._given is not None:
            await self._offer(self._given, await asyncio.to_thread(read_license, self._given))
        if self._found is not None and await self._offer(self._copy, self._found):
            self._found = None
        await self._report(await self._contradiction())
        if self._due:
            await asyncio.sleep(_RETRY_S)

    async def _offer(self, source: Path, text: Text) -> bool:
        """Install a file if it is newer than the pool's; False if that has to be tried again."""
        self._notes.pop(str(source), None)
        if isinstance(text, TextError):
            if text.missing:
                log.info("%s: no license file there yet", source)
            else:
                self._note_rejected(source, text.detail)
            return True
        # In the audit the file stands for the person who put it there.
        REQUESTER.set(Requester(f"license file {source}", self._server))
        try:
            installed = self.state.license
            file, how = await asyncio.to_thread(self._compared, text, installed)
            if source == self._copy and file.sequence < installed.sequence:
                how = Standing.OLDER  # It was the pool's own file once.
            if how is Standing.NEWER:
                changes = await self.preview(text)
                await self.install(text)
                for line in changes.lines:
                    log.warning("%s: %s", source, line)
                log.info("%s: sequence %d is the pool's license now", source, file.sequence)
            elif how is Standing.OLDER:
                log.info(
                    "%s: sequence %d is older than the pool's, which stays", source, file.sequence
                )
        except LicenseError as fault:
            if fault.code != Code.STALE_SEQUENCE:  # Then another file was quicker.
                self._note_rejected(source, str(fault))
        except ProposalError as fault:
            log.warning("%s: not installed yet: %s", source, fault)
            self._due = True
            return False
        return True

    def _compared(self, text: str, installed: LicenseFile) -> tuple[LicenseFile, Standing]:
        """Read a file of this server, and see how it stands to the installed one."""
        file = parse_license_file(text, self._keys)
        return file, standing(file, installed, self._keys)

    async def _contradiction(self) -> Refused | None:
        """Find a file that differs from the installed one, though both have the same number.

        It may be the configured file, the copy, or the `.previous` beside the copy, which the
        installed file has replaced.
        """
        for source in (self._given, self._copy, previous_of(self._copy)):
            if source is None:
                continue
            text = await asyncio.to_thread(read_license, source)
            installed = self.state.license
            if not isinstance(text, str) or text == installed.text:
                continue
            try:
                file, how = await asyncio.to_thread(self._compared, text, installed)
            except LicenseError:
                continue
            if how is Standing.CONTRADICTS:
                return Refused(source, file.sequence, text, installed.sequence)
        return None

    async def _report(self, refused: Refused | None) -> None:
        """Let every server show that a file here contradicts the installed one, or none does."""
        if refused is not None and refused != self.refused:
            log.error(
                "%s: the pool has another license file of the same number %d, which stays: "
                "`licraft license diff` shows how they differ",
                refused.source,
                refused.sequence,
            )
        self.refused = refused
        digest = text_digest(refused.text) if refused else ""
        me = self.state.servers.get(self._server)
        if me is None or me.license_conflict == digest:
            return
        sequence = refused.pools if refused else 0
        try:
            await self._proposer.submit(LicenseConflict(self._server, sequence, digest))
        except ProposalError as fault:
            log.warning("the state of the license file was not told: %s", fault)
            self._due = True

    def _looked(self, task: asyncio.Task[None]) -> None:
        self._looking = None
        if not task.cancelled() and task.exception() is not None:
            log.error("looking at the license files failed", exc_info=task.exception())

    # -- this server's copy of the pool's file ----------------------------------------------

    def _follow(self) -> None:
        """Copy and verify the installed file; again if it changes meanwhile."""
        self._behind = True
        if self._following is None:
            self._following = asyncio.get_running_loop().create_task(self._catch_up())
            self._following.add_done_callback(_followed)

    async def _catch_up(self) -> None:
        try:
            while self._behind:
                self._behind = False
                installed = self.state.license
                try:
                    await asyncio.to_thread(replace_text, self._copy, installed.text)
                    self._notes.pop("copy", None)
                except OSError as fault:
                    why = fault.strerror or str(fault)
                    text = f"{self._copy}: the license copy cannot be written: {why}"
                    found = alert("license_copy_unwritable", text, path=str(self._copy), detail=why)
                    self._note("copy", found)
                    self._behind = True
                await self._verify(installed)
                if self._behind and "copy" in self._notes:
                    await asyncio.sleep(_COPY_RETRY_S)
        finally:
            self._following = None  # Now, not when the task is over: a change may come between.

    async def _verify(self, installed: LicenseFile) -> None:
        """Find the features whose codes this server's own vendor keys do not verify."""
        keys = self._keys
        self._distrusted = await asyncio.to_thread(_distrusted, installed.codes, keys)
        self._behind = self._behind or keys is not self._keys
        self._notes.pop("keys", None)
        if self._distrusted:
            me, features = self._server, sorted(self._distrusted)
            text = (
                f"{some(features)}: {me}'s vendor_keys do not verify the license codes, so it"
                " grants none; give it the vendor's public key and SIGHUP"
            )
            self._note("keys", alert("vendor_key_missing", text, me, **group_params(features)))

    def _note_rejected(self, source: Path, why: str) -> None:
        text = f"license file {source} was not installed: {why}"
        self._note(str(source), alert("license_file_rejected", text, path=str(source), detail=why))

    def _note(self, source: str, found: Concern) -> None:
        if self._notes.get(source) != found:
            log.error("%s", found.text)
        self._notes[source] = found


def _followed(task: asyncio.Task[None]) -> None:
    if not task.cancelled() and task.exception() is not None:
        log.error("the copy of the license failed", exc_info=task.exception())


def _sequence(file: LicenseFile, outcome: Outcome) -> int:
    """Return the number of a file that was installed; raise the reason if it was not."""
    if outcome.effect is Effect.DONE:
        return file.sequence
    if outcome.effect is Effect.STALE:
        raise NotExecuted("this server was down when the license file was committed")
    if outcome.code == Code.STALE_SEQUENCE:
        raise _stale(file, outcome.count)
    raise LicenseError(f"the pool refused the file: {outcome.code}", outcome.code)


def _stale(file: LicenseFile, installed: int) -> LicenseError:
    """The error for a file whose number is not greater than that of the pool's."""
    same = "with other content " if installed == file.sequence else ""
    return not_newer(file.sequence, installed, same)


def _distrusted(codes: Iterable[LicenseCode], keys: Sequence[VendorPublicKey]) -> frozenset[str]:
    """The features with a code that none of the vendors of these keys signed."""
    features = set()
    for code in codes:
        try:
            trusted = read_code(code.code, keys).trusted
        except LicenseError:  # Another release of licraft wrote it.
            trusted = False
        if not trusted:
            features.add(code.feature)
    return frozenset(features)
