"""licraft: a floating-license server pool that never grants more seats than are licensed.

Import `licraft.client` to check out licenses from an application, and `licraft.testing` to run
pools inside your own tests. This module itself imports nothing.
"""

__version__ = "2.0.0"
