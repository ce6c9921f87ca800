"""Other software: proxies, mail and directory servers, containers and license monitors."""
