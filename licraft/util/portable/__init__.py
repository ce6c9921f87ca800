"""The differences between Linux, macOS and Windows. Other packages call these modules instead."""
