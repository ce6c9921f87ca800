"""The features that a FlexNet or RLM license file names, which limit an imported options file."""

import re

_LICENSE_LINE = re.compile(
    r"^[ \t]*(?:(?:FEATURE|INCREMENT|PACKAGE) +(?P<feature>\S+) +(?P<vendor>\S+)"
    r"|LICENSE +(?P<isv>\S+) +(?P<product>\S+)) +\d(?P<rest>.*)",
    re.MULTILINE,
)
_COMPONENTS = re.compile(r'COMPONENTS=(?:"([^"]*)"|(\S+))')


def find_licensed_features(text: str) -> dict[str, list[str]]:
    """Return the features in a license file by vendor, including the components of packages."""
    vendors: dict[str, list[str]] = {}
    for line in _LICENSE_LINE.finditer(re.sub(r"\\[ \t]*\n|\t", " ", text)):
        features = vendors.setdefault(line["vendor"] or line["isv"], [])
        features.append(line["feature"] or line["product"])
        for quoted, plain in _COMPONENTS.findall(line["rest"]):
            features += (each.partition(":")[0] for each in (quoted or plain).split())
    return vendors
