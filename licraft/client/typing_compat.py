"""Names for annotations, defined at run time too so that `typing.get_type_hints` works."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, ParamSpec

P = ParamSpec("P")

if TYPE_CHECKING:
    from licraft.schema.bookings import BookingView as BookingView
    from licraft.schema.offline import OfflineSeat as OfflineSeat
    from licraft.schema.offline import OfflineView as OfflineView
    from licraft.schema.site_status import ParentView as ParentView
    from licraft.schema.site_status import SiteList as SiteList
    from licraft.schema.site_status import SiteView as SiteView
    from licraft.schema.sites import SiteChange as SiteChange
    from licraft.schema.sites import SiteFile as SiteFile
    from licraft.schema.sites import SiteSettings as SiteSettings
else:  # These modules are imported lazily, when the application needs them.
    BookingView = OfflineSeat = OfflineView = Any
    ParentView = SiteChange = SiteFile = SiteList = SiteSettings = SiteView = Any
