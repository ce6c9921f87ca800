"""Plausible commands of parent pools and of sites, for the random walk."""

from licraft.core.licenses.license import LicenseCode
from licraft.core.log import commands
from licraft.core.pool.policy import PolicyFile
from licraft.core.site_records.sites import SeatClass, SeatDemand, Site, SiteLease, SiteLimits
from licraft.core.site_records.uplink import (
    Catalog,
    CatalogEntry,
    FeatureLease,
    NewCatalog,
    ParentConnection,
)


def _name(s):
    return s.pick(s.state.sites, "lyon")


def _site(s, name):
    return s.state.sites.get(name, Site("key"))


def _class(s):
    terms = f"options 0 {s.seldom:d} -1 9999-12-31 {s.version or ''}"
    return SeatClass(f"{s.feature} {terms}", s.feature, terms, s.one_of(False, True))


def _limits(s):
    return {s.one_of("", s.feature): SiteLimits(s.one_of(None, 1), s.one_of(None, 3), 60)}


def _add_seats(s):
    name = _name(s)
    instance = _site(s, name).instance or "one"
    return commands.AddSiteSeats(s.server.name, name, instance, s.new, _class(s), s.few)


def _renew(s):
    name = _name(s)
    site = _site(s, name)
    rows = [
        commands.RenewedSeats(lease.seat_class, s.few, 1, 60, 1) for lease in site.leases.values()
    ]
    rows += [commands.RenewedSeats(_class(s), s.few, 0, 60, 0)] * s.seldom
    instance = (site.instance or "one") if s.often else s.new
    return commands.RenewSite(
        name, site.credential, instance, site.serial + 1, site.serial, tuple(rows), 6
    )


def _admit(s):
    name = _name(s)
    site = _site(s, name)
    instance = s.pick((*site.candidates, *site.past_instances), s.new)
    return commands.AdmitSitePool(name, site.credential, instance, site.serial + 1, s.often)


def _end_lease(s):
    name = _name(s)
    site = _site(s, name)
    restored = "", SiteLease("", _class(s), 0, site.restored_index)
    id, lease = s.pick(site.leases.items(), restored)
    return commands.EndSiteLease(name, id, lease.index)


def _serial(s):
    return s.state.uplink.serial if s.state.uplink else 0


def _accept(s):
    codes = tuple(LicenseCode(id, id, "vendor", s.feature, 0, s.version) for id in "ab")
    catalog = NewCatalog(Catalog(s.new, (CatalogEntry("a", 5), CatalogEntry("b", 5))), codes)
    seats = {"a": s.few, "b": s.one_of(0, 3)}
    leases = {s.feature: FeatureLease(seats, seats, 60)}
    return commands.AcceptLease(_serial(s), leases, 60, "", (), catalog if s.often else None)


PLAUSIBLE = {
    commands.PublishDemand: lambda s: commands.PublishDemand(
        s.server.name, (SeatDemand(s.feature),)
    ),
    commands.AddSite: lambda s: commands.AddSite(s.one_of("lyon", "oslo"), s.new, _limits(s)),
    commands.SetSiteLimits: lambda s: commands.SetSiteLimits(_name(s), _limits(s)),
    commands.RevokeSite: lambda s: commands.RevokeSite(_name(s)),
    commands.WriteOffSite: lambda s: commands.WriteOffSite(_name(s), s.often),
    commands.RemoveSite: lambda s: commands.RemoveSite(_name(s)),
    commands.RecordSiteCandidate: lambda s: commands.RecordSiteCandidate(_name(s), s.new),
    commands.AdmitSitePool: _admit,
    commands.LeaveParent: lambda _: commands.LeaveParent(),
    commands.FinishLeaving: lambda _: commands.FinishLeaving(),
    commands.AddSiteSeats: _add_seats,
    commands.RenewSite: _renew,
    commands.EndSiteLease: _end_lease,
    commands.FreeNewSiteSeats: lambda s: commands.FreeNewSiteSeats(_name(s)),
    commands.JoinParent: lambda s: commands.JoinParent(
        ParentConnection("lyon", "acme", s.one_of("key", s.new), "signature", ("http://parent",))
    ),
    commands.SetTurns: lambda s: commands.SetTurns({s.feature: ("alpha.1",)}),
    commands.ShrinkLease: lambda s: commands.ShrinkLease({s.feature: {"a": s.one_of(0, 1)}}),
    commands.BeginExchange: lambda s: commands.BeginExchange(_serial(s) + 1, ""),
    commands.AdoptPolicy: lambda s: commands.AdoptPolicy(
        _serial(s), PolicyFile(s.few, "rules:"), s.often, {}
    ),
    commands.AcceptLease: _accept,
}
FREQUENT = dict.fromkeys(PLAUSIBLE, 0.3) | {
    commands.AddSite: 0.5,
    commands.AddSiteSeats: 2,
    commands.RenewSite: 1,
    commands.AcceptLease: 1,
}
