"""What a parent pool shows of its sites, and a site of its parent."""

from msgspec import UNSET
from support.sites import LEASE_S, Company


def admin_of(pool):
    return pool.server(pool.leader).admin


async def test_both_ends_show_the_lease_and_follow_an_outage():
    async with Company() as company:
        site = await company.add_site(floor=4, cap=6)
        await company.hold(site, 2)
        await site.advance(20)
        lyon = company.admin.site_views.get_site("lyon")
        parent = admin_of(site).site_views.get_parent()
        for view in (lyon, parent):
            (cad,) = view.features
            assert (view.state, cad.leased, cad.in_use, cad.floor, cad.cap) == (
                "connected",
                4,
                2,
                4,
                6,
            )
            assert LEASE_S - 15 <= cad.ends_in <= LEASE_S
        cad = company.admin.views.get_feature("cad")
        assert (cad.at_sites, cad.in_use_at_sites, cad.offline, cad.leasable) == (4, 2, 0, UNSET)
        cad = admin_of(site).views.get_feature("cad")
        assert (cad.entitled, cad.leasable, cad.at_sites) == (4, 6, UNSET)

        def states():
            own = company.admin.site_views.get_site("lyon")
            return own.state, admin_of(site).site_views.get_parent().state

        site.parent_link.is_cut = True
        await site.advance(40)
        assert states() == ("no_contact", "no_contact")
        await site.advance(LEASE_S)
        assert states() == ("lease_ended", "lease_ended")
        site.parent_link.is_cut = False
        await site.advance(15)
        assert states() == ("connected", "connected")
        await company.admin.sites.revoke("lyon")
        await site.advance(30)
        assert states() == ("revoked", "revoked")
