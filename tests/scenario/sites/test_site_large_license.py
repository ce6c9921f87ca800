"""A change of a site's lease updates only the features that it concerns."""

from copy import deepcopy

import pytest
from support.virtual.sites import Company

from licraft.core.rules import licenses
from licraft.server.license.terms import LicensedTerms


async def test_a_lease_change_skips_other_features_and_has_the_effect_of_a_new_license(monkeypatch):
    async with Company({"cad": 20, "sim": 20}) as company:
        site = await company.add_site(floor=2)
        server, seen, compute = site.server("alpha"), set(), licenses.compute_entitlements

        def record_features(license, *more):
            seen.update(code.feature for code in license.codes if not license.text)
            return compute(license, *more)

        monkeypatch.setattr(licenses, "compute_entitlements", record_features)
        assert [each.seats for each in server.license_manager.terms.groups("cad").values()] == [2]
        await company.hold(site, count=8)
        await site.advance(1.0)
        assert seen == {"cad"}

        whole = deepcopy(server.state)
        licenses.sync_seats_with_license(whole, [], new_file=True)
        assert whole.table == server.state.table
        for feature in ("cad", "sim"):
            expected = LicensedTerms(whole).groups(feature)
            assert server.license_manager.terms.groups(feature) == expected


@pytest.mark.gate
async def test_a_feature_that_rests_at_its_floor_is_reported_and_still_follows_demand():
    async with Company({"cad": 20}) as company:
        site = await company.add_site(floor=3)
        await site.advance(15.0)
        assert company.leased() == 3
        holder = await company.hold(site, count=3)
        await site.until(lambda: company.leased() > 3, "the threshold is passed", within_s=3.0)
        await holder.check_in()
        await site.until(lambda: company.leased() == 3, "the floor is reached", within_s=70.0)
