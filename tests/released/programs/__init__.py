"""Released clients with current servers, and current clients with released servers."""
