"""Runs the table in `local_license_cases` against the Python and the C client.

A case is a list of steps on one simulated machine. A step has any of these keys, which apply in
this order. Dates are days from the start, 2030-03-01 12:00 UTC, or literal dates.

hardware  Files below the machine's root, such as `etc/machine-id`. Null deletes one.
host      The host name.
wait      Days that pass.
reboot    True.
clock     A date to which the wall clock is set.
files     Files in the user's license directory, each with its content. Null deletes one.
saved_as  A key of `FORMATS`, for the files of this step.
forbid    A path in that directory that becomes unreadable.
variable  The content of LICRAFT_LICENSE.
embedded  The content of the application's `license` setting.
request   The `feature`, `count`, `version` and `options` of this step's checkout.
expect    Starts the application. Either `id`, `model`, `days` and `until`, or the error's `cause`
          and what it `says`, in order, and `omits`. `id_kinds` has the letters of the machine ID.

Content is text, or a list of codes as arguments of `make_code`. A code is for this machine unless
it is a trial or has `machine: other`. `key: other` is another vendor's; `extra` adds any fields.
`refused` puts it on the application's list of canceled codes, with a last day or as `always`.

Both clients start from the same records, and must give the same result and write the same records.
`machine-id --check` must agree with them, and write nothing.
"""

import errno
import json
import os
import re
import socket
import subprocess
from base64 import urlsafe_b64decode
from datetime import UTC, date, datetime, timedelta
from email import policy
from email.message import EmailMessage
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest
import yaml
from integration.helpers.c_programs import CAPTURE_TEXT, MEMORY, NO_CURL, build_once
from integration.helpers.client_responses import encode

from licraft.client import Client, NotLicensed
from licraft.client.local.machine_id_command import check_license_file
from licraft.licensing.codes import make_code
from licraft.licensing.keys import generate, public_text
from licraft.offline import fingerprint, machine_id, trial_clock
from licraft.offline.trial_clock import DAY_S, ClockReading
from licraft.schema.refusal_list import hash_code

pytestmark = pytest.mark.gate

CASES = {
    f"{path.stem}: {name}": steps
    for path in sorted(Path(__file__).with_name("local_license_cases").glob("*.yaml"))
    for name, steps in yaml.safe_load(path.read_text("utf-8")).items()
}
KEYS = {"own": generate(), "other": generate()}
PUBLIC = public_text(KEYS["own"].public)
ELSEWHERE = machine_id.format_machine_id([("system", b"elsewhere")])
START = datetime(2030, 3, 1, 12, tzinfo=UTC)


def write_email(body: str, attachment: bytes | None = None, encoding: str = "base64") -> bytes:
    mail = EmailMessage(policy.SMTP)
    mail.set_content(body, cte=encoding)
    if attachment is not None:
        mail.add_attachment(bytes(range(256)), "image", "png", filename="logo.png")
        mail.add_attachment(attachment, "application", "octet-stream", cte=encoding)
    return bytes(mail)


FORMATS = {
    "text": str.encode,
    "truncated": lambda text: text[:-20].encode(),
    "base64 body": write_email,
    "attachment": lambda text: write_email("Hello", text.encode()),
    "UTF-16 attachment": lambda text: write_email("Hello", text.encode("utf-16")),
    "quoted-printable": lambda text: write_email("Hi", text.encode("utf-16"), "quoted-printable"),
    "forwarded": lambda text: write_email("See below", write_email("Hello", text.encode())),
    "email in UTF-16": lambda text: write_email(text).decode().encode("utf-16"),
    "truncated email": lambda text: write_email(text)[:-41],
}


def to_days(when: float | date) -> float:
    return (when - START.date()).days if isinstance(when, date) else when


def sign(key="own", extra=None, **terms) -> str:
    if terms.get("machine") == "other":
        terms["machine"] = ELSEWHERE
    elif "trial_days" not in terms:
        terms.setdefault("machine", machine_id.read_machine_id())
    for name in terms.keys() & {"starts", "expires"}:
        terms[name] = START.date() + timedelta(to_days(terms[name]))
    code = make_code(KEYS[key], **{"feature": "cad"} | terms)
    if extra is None:
        return code
    fields = json.loads(urlsafe_b64decode(code.split(".")[1] + "==")) | extra
    signed = f"LIC1.{encode(json.dumps(fields).encode())}"
    return f"{signed}.{encode(KEYS[key].sign(signed.encode()))}"


def write_file(path: Path, content: bytes | None):
    if content is None:
        path.unlink()
    else:
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(content)


def forget_machine_id():
    for function in vars(machine_id).values():
        if hasattr(function, "cache_clear"):
            function.cache_clear()


def unless_forbidden(function, path, *args, **kwargs):
    """Mode 0 must deny access even if the tests run as root."""
    if os.path.exists(path) and not os.stat(path).st_mode & 0o777:
        raise PermissionError(errno.EACCES, "Permission denied")
    return function(path, *args, **kwargs)


class Machine:
    """A simulated machine, on which either client can run."""

    def __init__(self, root: Path, patch: pytest.MonkeyPatch):
        self.root, self.licenses = root, root / "licraft/licenses"
        self.host, self.embedded, self.public = "ws1", "", PUBLIC
        self.wall_s, self.uptime_s, self.boot = int(START.timestamp()), 100, 1
        write_file(root / "etc/machine-id", b"5f1c9e0a7b3d4c2e8a6f0d1b2c3e4f5a\n")
        (root / "var/tmp").mkdir(parents=True)
        patch.delenv("LICRAFT_SERVERS", raising=False)
        patch.setenv("LICRAFT_LICENSE", "")
        patch.setenv("LICRAFT_OFFLINE", str(root / "offline"))
        patch.setenv("XDG_CONFIG_HOME", str(root))
        patch.setenv("XDG_STATE_HOME", str(root / "var/state"))
        prefix, read = f"{root}/var/tmp/.licraft-trial-", fingerprint.read_linux_identifiers
        patch.setattr(trial_clock, "_machine_record_prefix", lambda: prefix)
        patch.setattr(trial_clock, "read_clocks", self.read_clocks)
        patch.setattr(fingerprint, "read_linux_identifiers", partial(read, root))
        patch.setattr(socket, "gethostname", lambda: self.host)
        for name in ("open", "listdir"):
            patch.setattr(os, name, partial(unless_forbidden, getattr(os, name)))

    def read_clocks(self) -> ClockReading:
        return ClockReading(self.wall_s, self.uptime_s, str(self.boot))

    def change_system(self, step: dict):
        for name, value in step.pop("hardware", {}).items():
            write_file(self.root / name, None if value is None else str(value).encode())
        self.host = step.pop("host", self.host)
        forget_machine_id()
        passed_s = round(step.pop("wait", 0) * DAY_S)
        self.wall_s, self.uptime_s = self.wall_s + passed_s, self.uptime_s + passed_s
        if step.pop("reboot", False):
            self.uptime_s, self.boot = 100, self.boot + 1
        write_file(self.root / "proc/sys/kernel/random/boot_id", b"%d\n" % self.boot)
        if "clock" in step:
            self.wall_s = round(START.timestamp() + to_days(step.pop("clock")) * DAY_S)

    def change_licenses(self, step: dict):
        save = FORMATS[step.pop("saved_as", "text")]
        for name, content in step.pop("files", {}).items():
            write_file(self.licenses / name, None if content is None else save(self._text(content)))
        if "forbid" in step:
            (self.licenses / step.pop("forbid")).chmod(0)
        if "variable" in step:
            os.environ["LICRAFT_LICENSE"] = self._text(step.pop("variable"))
        if "embedded" in step:
            self.embedded = self._text(step.pop("embedded"))

    def _text(self, content: str | list[dict]) -> str:
        if isinstance(content, str):
            return content.replace("$LICENSES", str(self.licenses))
        return "# Order: 1\n" + "\n".join(self._sign(**terms) for terms in content)

    def _sign(self, refused=None, **terms) -> str:
        code = sign(**terms)
        if refused is not None:
            day = "" if refused == "always" else f":{START.date() + timedelta(refused)}"
            self.public = f"Refuse: {hash_code(code)}{day}\n{self.public}"
        return code

    def read_records(self) -> dict[Path, bytes]:
        return {p: p.read_bytes() for p in (self.root / "var").rglob("*") if p.is_file()}

    def restore_records(self, records: dict[Path, bytes]):
        for path, content in (dict.fromkeys(self.read_records()) | records).items():
            write_file(path, content)

    def run_python(self, feature="cad", **request) -> dict:
        with Client(vendor_key=self.public, license=self.embedded or None) as client:
            try:
                seat = client.checkout(feature, **request)
            except NotLicensed as error:
                return {"error": str(error), "cause": error.cause}
            ends = {"expires": seat.expires, "until": seat.until, "days": seat.expires_in_days}
            return {"id": seat.id, "model": seat.license_model, **ends}

    def run_c(self, program: Path, feature="cad", count=1, version="", options=None) -> dict:
        required = "\n".join(f"{name}={value}" for name, value in (options or {}).items())
        system = [self.root, self.host, self.wall_s, self.uptime_s]
        command = [program, *system, self.public, self.embedded, feature, count, version, required]
        done = subprocess.run(list(map(str, command)), timeout=60, **CAPTURE_TEXT)
        assert (done.returncode, done.stderr) == (0, "")
        *fields, id = done.stdout.split("\t")
        assert id == machine_id.read_machine_id()
        if len(fields) == 1:
            return {"error": fields[0]}
        values = [text or None for text in fields[:4]]
        values.append(None if fields[4] == "-1" else int(fields[4]))
        return dict(zip(("id", "model", "expires", "until", "days"), values, strict=True))


@pytest.fixture(name="program", scope="module")
def program_fixture(tmp_path_factory) -> Path:
    return build_once(tmp_path_factory.getbasetemp(), "tests/simulated.c", *MEMORY, NO_CURL)


@pytest.fixture(name="machine")
def machine_fixture():
    # A message has room for few of pytest's long paths.
    with TemporaryDirectory(dir="/tmp") as root, pytest.MonkeyPatch.context() as patch:
        yield Machine(Path(root), patch)
    forget_machine_id()


def run_all_clients(machine: Machine, program: Path, request: dict) -> dict:
    before = machine.read_records()
    status = check_license_file("", machine.public)
    assert machine.read_records() == before
    in_c, records = machine.run_c(program, **request), machine.read_records()
    machine.restore_records(before)
    result = machine.run_python(**request)
    assert in_c == {name: value for name, value in result.items() if name != "cause"}
    assert machine.read_records() == records
    if not (request or machine.embedded):
        assert (status == 0) == ("id" in result)
    return result


@pytest.mark.parametrize("name", CASES)
def test_case(name, program, machine):
    for number, step in enumerate(map(dict, CASES[name]), 1):
        machine.change_system(step)
        machine.change_licenses(step)
        request, expected = step.pop("request", {}), dict(step.pop("expect", {}))
        assert not step, "unknown keys"
        if not expected:
            continue
        result = run_all_clients(machine, program, request)
        result["id_kinds"] = "".join(e[0] for e in machine_id.read_machine_id().split("-")[1:-1])
        error, where = result.get("error", ""), f"step {number}: {result}"
        assert re.search(".*".join(map(re.escape, expected.pop("says", []))), error), where
        assert not any(words in error for words in expected.pop("omits", [])), where
        assert {key: result.get(key, "missing") for key in expected} == expected, where


@pytest.mark.parametrize("owner", [0, 12345])
def test_only_root_can_mark_a_license_as_expired_for_others(owner, program, machine):
    machine.change_system({})
    machine.change_licenses({"files": {"cad.lic": [{"id": "a", "expires": 30}]}})
    machine.run_python()
    planted = next(machine.root.glob("var/tmp/.*.valid")).with_suffix(".expired")
    planted.write_text("1 0 99999999999 0 -\n")
    os.chown(planted, owner, -1)
    results = machine.run_c(program), machine.run_python()
    assert [each.get("id") for each in results] == ["a" if owner else None] * 2
