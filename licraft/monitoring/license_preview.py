"""A released import path for the HTTP bodies in `licraft.schema.licenses`."""

from licraft.schema.licenses import LicensePreview, RollbackPreview

__all__ = ["LicensePreview", "RollbackPreview"]
