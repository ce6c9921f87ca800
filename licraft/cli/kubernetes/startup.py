"""Takes a pod to the point where it may start its server, by the steps of `startup_plan`."""

import json
import logging
import os
import signal
import time
from dataclasses import replace
from datetime import UTC, datetime
from pathlib import Path
from threading import Thread

from licraft.cli.common.parameters.options import read_token
from licraft.cli.kubernetes.desired import DesiredPool, read_desired_pool
from licraft.cli.kubernetes.pods import (
    POLL_S,
    StatefulSet,
    WaitingPod,
    WaitingResponder,
    instance_id,
    query_pod,
    query_pods,
)
from licraft.cli.kubernetes.startup_plan import Action, StartupPlanner, Step
from licraft.cli.kubernetes.volume import FirstStart, PodVolume
from licraft.client import Client
from licraft.config.loading import MAX_CONFIG_BYTES, parse_settings
from licraft.config.settings import Settings
from licraft.daemon.reload import check_startup_files
from licraft.errors import ClientError, SettingsError
from licraft.replication.data_directory import data_error_from_os_error
from licraft.replication.journal import read_stored_member
from licraft.server.ldap_settings import build_usable_directory
from licraft.util.strict_yaml import YamlError, read_yaml
from licraft.util.text_input import read_text

log = logging.getLogger("licraft")


class PodStartup:
    """The startup of one pod. Every step is safe to repeat after a crash."""

    def __init__(self, pods: StatefulSet, ordinal: int, config: Path, desired: Path) -> None:
        """Read and check the configuration, so that a pod that cannot start changes no pool."""
        self._shared_keys = _read_shared_keys(config)
        api = self._shared_keys.get("api")
        self._pods = replace(pods, https=isinstance(api, dict) and bool(api.get("tls")))
        self._ordinal = ordinal
        self._name = pods.pod_name(ordinal)
        self._config = config
        self._desired = desired
        # Two servers, because some checks do not apply to a pool of one.
        self.settings = self._parse(self._render(FirstStart([ordinal, ordinal + 1], join=False)))
        check_startup_files(self.settings.model_copy(update={"ldap": None}))
        build_usable_directory(self.settings.ldap, require_files=False)
        # The chart sets it with a variable, but a backup must be able to read the file by itself.
        self._shared_keys["data_dir"] = str(self.settings.data_dir)
        if self.settings.tokens is None:
            raise SettingsError(str(config), ["tokens: found none; expected token files"])
        self._token_file = self.settings.tokens.admin
        self._volume = PodVolume(self.settings.data_dir)
        self._server_seen_s = time.monotonic()
        self._last_message = ""

    def wait_until_startable(self) -> str:
        """Wait until the server may start, and return the text of its configuration file."""
        report = self._build_report(read_desired_pool(self._desired))
        responder = WaitingResponder(report, self.settings.api.tls)
        try:
            with responder.serving():
                while True:
                    planner = self._query_pods(skip=self._ordinal)
                    step = self._plan(planner)
                    self._log_once(step.reason)
                    try:
                        if config := self._take_step(step.action, planner):
                            self._record_membership_later()
                            return config
                    except ClientError as error:
                        log.warning("the pool did not accept the change, retrying: %s", error)
                    responder.report = self._build_report(planner.desired, step.reason)
                    time.sleep(POLL_S)  # Other pods do not announce changes, so poll them.
        except OSError as error:
            raise data_error_from_os_error(self._volume.data_dir, error) from error

    def _query_pods(self, skip: int | None) -> StartupPlanner:
        others = query_pods(self._pods, read_token(self._token_file), skip)
        return StartupPlanner(self._pods, self._ordinal, read_desired_pool(self._desired), others)

    def _plan(self, planner: StartupPlanner) -> Step:
        if (stored := read_stored_member(self._volume.data_dir)) is not None:
            return planner.plan_with_data(stored.generation, self._volume.read_instance())
        if self._volume.state == "founding":
            return planner.plan_as_founder(len(self._volume.read_founding().ordinals))
        now = time.monotonic()
        settings = self.settings
        if any(other.view for other in planner.others):
            self._server_seen_s = now
        expiry_s = (settings.lease_s + settings.ttl_s) * (1 + settings.drift)
        quiet_s = now - self._server_seen_s
        return planner.plan_without_data(datetime.now(UTC), expiry_s=expiry_s, quiet_s=quiet_s)

    def _take_step(self, action: Action, planner: StartupPlanner) -> str | None:
        """Carry out an action. Return the server's configuration if the server may now start."""
        replicas = planner.desired.replicas
        match action:
            case Action.RESUME:
                if not planner.is_membership_confirmed(self._volume.read_instance()):
                    self._verify_membership_later()
                assumed = FirstStart(sorted({*range(replicas), self._ordinal}), join=True)
                return self._render(self._volume.read_first_start() or assumed)
            case Action.ERASE:
                self._volume.erase()
            case Action.AGREE:
                self._volume.record_founding(FirstStart(list(range(replicas)), join=False))
            case Action.FOUND:
                start = self._volume.read_founding()
                self._volume.record_first_start(start)
                return self._render(start)
            case Action.REMOVE:
                with self._create_client(planner) as client:
                    client.remove_server(self._name)
            case Action.JOIN:
                return self._join(planner)
            case Action.WAIT:
                pass
        return None

    def _join(self, planner: StartupPlanner) -> str | None:
        pods = self._pods
        ordinal = self._ordinal
        with self._create_client(planner) as client:
            added = client.add_server(self._name, pods.api_url(ordinal), pods.peer_address(ordinal))
            if added.state != "joining":
                return None  # The view was stale: a member with this name may have voted.
            members = [pods.ordinal(server.name) for server in client.pool(added.index).servers]
        start = FirstStart([member for member in members if member is not None], join=True)
        self._volume.record_first_start(start)
        return self._render(start, generation=added.generation)

    def _verify_membership_later(self) -> None:
        """Stop the server if a leader appears and its data turns out to be obsolete.

        A server with data must start without a leader, because the pool may need it for a quorum.
        After the stop, Kubernetes restarts the container, which then sees the leader.
        """
        stored = read_stored_member(self._volume.data_dir)
        assert stored is not None
        instance = self._volume.read_instance()

        def verify() -> None:
            while True:
                time.sleep(POLL_S)  # Poll until the other pods respond.
                planner = self._query_pods(skip=None)  # In a pool of one, this server leads.
                step = planner.plan_with_data(stored.generation, instance)
                if step.action is not Action.RESUME:
                    log.warning("restarting: %s", step.reason)
                    os.kill(os.getpid(), signal.SIGTERM)
                    return
                if planner.is_membership_confirmed(instance):
                    return

        Thread(target=verify, name="licraft-verify-membership", daemon=True).start()

    def _record_membership_later(self) -> None:
        """Record the pool's instance ID on the volume, once this pod's server is up."""

        def record() -> None:
            while True:
                time.sleep(POLL_S)  # Poll until the server is up.
                view = query_pod(self._pods, self._ordinal, read_token(self._token_file)).view
                if view is None or view.leader is None or not (instance := instance_id(view)):
                    continue
                states = {server.name: server.state for server in view.servers}
                if states.get(self._name) in ("up", "draining"):
                    self._volume.record_membership(instance)
                    return

        Thread(target=record, name="licraft-record-membership", daemon=True).start()

    def _create_client(self, planner: StartupPlanner) -> Client:
        serving = [other for other in planner.others if other.view and other.view.leader]
        urls = [self._pods.api_url(other.ordinal) for other in serving]
        return Client(urls, read_token(self._token_file), verify=self._pods.create_tls_context())

    def _build_report(self, desired: DesiredPool, reason: str = "") -> WaitingPod:
        host = self._pods.host(self._ordinal)
        detail = f"{self._name} has not started its server: {reason or 'it is looking for a pool'}"
        return WaitingPod(host, self._volume.state, desired.replicas, detail)

    def _log_once(self, message: str) -> None:
        if message != self._last_message:
            log.info("%s", message)
        self._last_message = message

    def _render(self, start: FirstStart, generation: int = 1) -> str:
        """Return the server's configuration, as JSON, which is also valid YAML."""
        pods = self._pods
        servers = [
            {"name": pods.pod_name(n), "api": pods.api_url(n), "peer": pods.peer_address(n)}
            for n in start.ordinals
        ]
        own: dict[str, object] = {"server": self._name, "servers": servers, "join": start.join}
        if generation > 1:
            own["generation"] = generation
        return json.dumps(self._shared_keys | own, indent=2, ensure_ascii=False)

    def _parse(self, text: str) -> Settings:
        source = str(self._config)
        directory = self._config.parent.absolute()
        return parse_settings(text, source=source, directory=directory, environ=os.environ)


def _read_shared_keys(config: Path) -> dict[str, object]:
    try:
        document = read_yaml(read_text(config, MAX_CONFIG_BYTES))
    except YamlError as error:
        raise SettingsError(str(config), [f"not readable YAML: {error}"]) from None
    if not isinstance(document, dict):
        raise SettingsError(str(config), ["found no keys; expected keys such as `pool:`"])
    return document
