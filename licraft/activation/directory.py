"""The files of an activation service: its secret and address, and a license code per product.

The database is in the same directory, but only the service's machine creates it. The vendor can
therefore copy a newer directory over the service's.
"""

import hmac
import secrets
from contextlib import suppress
from functools import lru_cache
from pathlib import Path

import msgspec

from licraft.core.licenses.license import LicenseCode
from licraft.errors import LicenseError
from licraft.licensing.codes import read_code
from licraft.server.consensus.pool_key import PoolKey
from licraft.util.atomic_files import fsync_directory, write_atomically
from licraft.util.value_parsing import NAME_PATTERN

SETTINGS_NAME = "service.json"
GRACE_OPTION = "key_grace_days"
"""The option in a product's code that lets its keys work for some days after their last day."""
DEFAULT_GRACE_DAYS = 3
MAX_GRACE_DAYS = 30
_CODE_SUFFIX = ".code"


class _Settings(msgspec.Struct):
    url: str
    secret: str


class ServiceDirectory:
    """An existing directory from `licraft vendor activation init`."""

    def __init__(self, path: Path) -> None:
        """Read the settings. Raises LicenseError or OSError."""
        self.path = path
        try:
            self._settings = msgspec.json.decode(self._file.read_bytes(), type=_Settings)
            self.key = PoolKey(self._settings.secret)
        except FileNotFoundError:
            raise LicenseError(
                f"there is no {self._file}: run `licraft vendor activation init`, or give --dir"
            ) from None
        except ValueError:
            raise LicenseError(f"{self._file} is damaged: restore it from a backup") from None

    @classmethod
    def create(cls, path: Path, url: str) -> ServiceDirectory:
        """Create the directory of a new service."""
        path.mkdir(0o700, parents=True, exist_ok=True)
        settings = _Settings(url, secrets.token_hex(32))
        write_atomically(path / SETTINGS_NAME, msgspec.json.encode(settings))
        fsync_directory(path)
        return cls(path)

    @property
    def _file(self) -> Path:
        return self.path / SETTINGS_NAME

    @property
    def url(self) -> str:
        """The address at which customers reach the service."""
        return self._settings.url

    def set_url(self, url: str) -> None:
        """Change the address that new and renewed tickets name."""
        self._settings.url = url
        write_atomically(self._file, msgspec.json.encode(self._settings))

    def derive(self, purpose: str, data: bytes) -> bytes:
        """Return 32 bytes that only a holder of the secret can compute."""
        return hmac.digest(self._settings.secret.encode(), f"{purpose}\0".encode() + data, "sha256")

    def list_products(self) -> list[str]:
        """Return the names of the products."""
        return sorted(path.stem for path in self.path.glob(f"*{_CODE_SUFFIX}"))

    def read_product(self, name: str) -> LicenseCode:
        """Return a product's current code. Raises LicenseError or OSError."""
        file = self.path / f"{name}{_CODE_SUFFIX}"
        if not (NAME_PATTERN.fullmatch(name) and file.exists()):
            products = self.list_products()
            if name in products:
                raise LicenseError(f"{file} is not named after a product: remove it")
            raise LicenseError(f"there is no product {name}, only {', '.join(products) or 'none'}")
        try:
            code = _parse_code(file.read_bytes())
        except LicenseError as error:
            raise LicenseError(f"{file} is damaged ({error}): replace or remove it") from None
        if code.pool_key != self.key.public:
            raise LicenseError(f"{file} is for another service: replace or remove it")
        return code

    def read_products(self) -> dict[str, LicenseCode]:
        """Return the codes of all products, except those that cannot be used."""
        codes = {}
        for name in self.list_products():
            with suppress(LicenseError, OSError):
                codes[name] = self.read_product(name)
        return codes

    def save_product(self, name: str, code: str) -> None:
        """Add a product, or replace its code."""
        write_atomically(self.path / f"{name}{_CODE_SUFFIX}", f"{code}\n".encode())

    def copy_to(self, target: Path) -> None:
        """Write the settings and the codes to another directory."""
        for path in (self._file, *self.path.glob(f"*{_CODE_SUFFIX}")):
            write_atomically(target / path.name, path.read_bytes())


def read_grace_days(code: LicenseCode) -> int:
    """Return for how many days after their last day a product's keys still work."""
    text = dict(code.options).get(GRACE_OPTION, "")
    return min(int(text), MAX_GRACE_DAYS) if text.isdecimal() else 0


@lru_cache(maxsize=256)
def _parse_code(data: bytes) -> LicenseCode:
    return read_code(data.decode(errors="replace").strip(), ())
