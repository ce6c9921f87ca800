"""Operations that differ between Linux, macOS and Windows. Other code tests the platform too."""
