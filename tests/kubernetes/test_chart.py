"""What the Helm chart renders without a cluster, and the errors for bad values."""

import json
import re
import subprocess
from base64 import b64decode
from pathlib import Path

import pytest
import yaml
from cryptography import x509

from kubernetes.containers import ROOT
from licraft import __version__
from licraft.config.loading import parse_settings
from licraft.system.certificate_names import read_certificate_names

pytestmark = pytest.mark.gate

CHART = ROOT / "packaging/helm/licraft"
ALL_OPTIONS = f"--values={ROOT}/tests/kubernetes/all-options.yaml"
VENDOR_KEY = "--set=vendorKey=-----BEGIN PUBLIC KEY-----\nAAAA\n-----END PUBLIC KEY-----"
OWN_SECRETS = (
    "--set=https=true,existingSecrets.credentials=a,existingSecrets.peerTls=b,"
    "existingSecrets.apiTls=c"
)


def helm(*arguments):
    command = ["helm", *arguments, "--namespace=licenses", "--kubeconfig=/nonexistent"]
    return subprocess.run(command, capture_output=True, text=True, check=False)


def render(*options):
    """Return the manifests by kind; of several with one kind, the last."""
    done = helm("template", "acme", CHART, VENDOR_KEY, *options)
    assert done.returncode == 0, done.stderr
    return {each["kind"]: each for each in yaml.safe_load_all(done.stdout) if each}


@pytest.fixture(scope="module")
def full():
    return render(ALL_OPTIONS)


def test_chart_passes_lint_and_has_the_version_of_licraft():
    done = helm("lint", "--strict", CHART, VENDOR_KEY, ALL_OPTIONS)
    assert done.returncode == 0, done.stdout
    assert yaml.safe_load((CHART / "Chart.yaml").read_text())["appVersion"] == __version__


def test_further_settings_are_merged_into_a_valid_configuration(full):
    server = {"name": "a", "api": "https://a:7700", "peer": "a:7800"}
    text = full["ConfigMap"]["data"]["node.yaml"] + f"server: a\nservers: [{json.dumps(server)}]"
    settings = parse_settings(text, source="", directory=Path(), environ={"LICRAFT_DATA_DIR": "/a"})
    assert (settings.pool, settings.ttl_s) == ("2027", 120)
    assert settings.public_url == "https://apps.example.com/licenses"
    assert (settings.api.listen.port, len(settings.api.proxies)) == (7700, 1)
    assert [path.name for path in settings.vendor_keys] == ["vendor.pub", "other.pub"]
    assert settings.notify.slack.url_file == Path("/etc/licraft/extra/slack.url")
    (server,) = full["StatefulSet"]["spec"]["template"]["spec"]["containers"]
    mounts = {Path(mount["mountPath"]) for mount in server["volumeMounts"]}
    assert {settings.ldap.password_file.parent, settings.ldap.ca_file.parent} <= mounts


def test_selectors_match_the_servers_but_not_the_hook(full):
    servers, hook = (full[kind]["spec"]["template"] for kind in ("StatefulSet", "Job"))
    anti_affinity = servers["spec"]["affinity"]["podAntiAffinity"]
    (term,) = anti_affinity["requiredDuringSchedulingIgnoredDuringExecution"]
    for selector in (
        full["Service"]["spec"]["selector"],
        full["PodDisruptionBudget"]["spec"]["selector"]["matchLabels"],
        term["labelSelector"]["matchLabels"],
    ):
        assert selector.items() <= servers["metadata"]["labels"].items()
        assert not selector.items() <= hook["metadata"]["labels"].items()


def test_pods_can_start_and_find_each_other_without_a_quorum(full):
    assert full["Service"]["spec"]["publishNotReadyAddresses"] is True
    assert full["StatefulSet"]["spec"]["podManagementPolicy"] == "Parallel"
    (server,) = full["StatefulSet"]["spec"]["template"]["spec"]["containers"]
    probes = [server[f"{kind}Probe"] for kind in ("startup", "liveness", "readiness")]
    assert [probe["httpGet"]["path"] for probe in probes] == ["/healthz", "/healthz", "/readyz"]


def test_rendering_without_a_cluster_allows_a_new_pool_only_at_a_given_time(full):
    def read_allowed_at(manifests):
        return json.loads(manifests["ConfigMap"]["data"]["desired.json"])["bootstrap"]["allowedAt"]

    assert read_allowed_at(render(OWN_SECRETS)) is None
    assert read_allowed_at(full) == "2027-01-31T11:00:00Z"


def test_service_monitor_scrapes_the_headless_service_with_the_client_token(full):
    monitor, headless = full["ServiceMonitor"]["spec"], full["Service"]
    assert headless["spec"]["clusterIP"] == "None"
    assert monitor["selector"]["matchLabels"].items() <= headless["metadata"]["labels"].items()
    (endpoint,) = monitor["endpoints"]
    assert endpoint["port"] in [port["name"] for port in headless["spec"]["ports"]]
    credentials = endpoint["authorization"]["credentials"]
    assert credentials == {"name": "own-credentials", "key": "client.token"}
    assert endpoint["scheme"] == "https"
    assert endpoint["tlsConfig"]["ca"] == {"secret": {"name": "own-https", "key": "ca.crt"}}


def test_rendering_with_existing_secrets_is_repeatable(full):
    assert render(ALL_OPTIONS) == full
    assert full["Secret"]["metadata"]["name"] == "acme-licraft-license"


def test_public_url_defaults_to_the_client_service():
    config = yaml.safe_load(render(OWN_SECRETS)["ConfigMap"]["data"]["node.yaml"])
    assert config["public_url"] == "https://acme-licraft.licenses.svc.cluster.local:7700"


@pytest.mark.parametrize("choice", ["https=false", "publicUrl=http://10.0.0.5:7700"])
def test_plain_http_needs_a_choice(choice):
    manifests = render(f"--set={choice}")
    config = yaml.safe_load(manifests["ConfigMap"]["data"]["node.yaml"])
    assert (config["public_url"].partition(":")[0], "tls" in config["api"]) == ("http", False)
    assert "api-tls" not in json.dumps(manifests["StatefulSet"])


@pytest.mark.parametrize("host", ["licenses.example.com", "10.0.0.5", "[fd00::5]"])
def test_generated_certificate_covers_the_service_the_pods_and_the_public_url(host):
    options = f"--set=https=true,publicUrl=https://{host}:7700", "-s=templates/secrets.yaml"
    secrets = yaml.safe_load_all(helm("template", "acme", CHART, VENDOR_KEY, *options).stdout)
    (data,) = (each["data"] for each in secrets if each["metadata"]["name"].endswith("api-tls"))
    names = read_certificate_names(x509.load_pem_x509_certificate(b64decode(data["tls.crt"])))
    domain = "licenses.svc.cluster.local"
    inside = f"acme-licraft.{domain}", f"acme-licraft-8.acme-licraft-headless.{domain}"
    assert all(map(names.matches_host, (*inside, "127.0.0.1", host.strip("[]"))))


def test_client_service_can_preserve_and_restrict_client_addresses():
    done = helm("template", "acme", CHART, VENDOR_KEY, ALL_OPTIONS, "-s=templates/services.yaml")
    service, headless = (each["spec"] for each in yaml.safe_load_all(done.stdout))
    assert (service["externalTrafficPolicy"], service["ports"][0]["nodePort"]) == ("Local", 30770)
    assert service["loadBalancerSourceRanges"] == ["10.0.0.0/8"]
    assert service["loadBalancerClass"] == "example.com/internal"
    assert service["sessionAffinity"] == "ClientIP"
    assert not {"externalTrafficPolicy", "sessionAffinity"} & set(headless)


def test_hook_runs_on_the_same_nodes_and_as_the_same_account_as_the_servers(full):
    servers, hook = (full[kind]["spec"]["template"]["spec"] for kind in ("StatefulSet", "Job"))
    assert hook["affinity"] == {"nodeAffinity": servers["affinity"]["nodeAffinity"]}
    assert hook["serviceAccountName"] == servers["serviceAccountName"] == "licenses"


def render_documented(tmp_path, key):
    """Render the chart with the values in docs/operate/kubernetes.rst that contain `key`."""
    page = (ROOT / "docs/operate/kubernetes.rst").read_text("utf-8")
    blocks = re.findall(r"code-block:: yaml\n\n((?:   .*\n)+)", page)
    (values,) = (block for block in blocks if key in block)
    (tmp_path / "values.yaml").write_text(values)
    return render(OWN_SECRETS, f"--values={tmp_path}/values.yaml")


def test_documented_values_for_openshift_leave_the_ids_to_the_cluster(tmp_path):
    manifests = render_documented(tmp_path, "runAsUser")
    for kind in ("StatefulSet", "Job"):
        context = manifests[kind]["spec"]["template"]["spec"]["securityContext"]
        assert context.keys() == {"runAsNonRoot", "fsGroupChangePolicy", "seccompProfile"}


def test_documented_route_sends_the_public_url_to_the_client_service(tmp_path):
    route = render_documented(tmp_path, "httpRoute")["HTTPRoute"]["spec"]
    assert route["hostnames"] == ["apps.example.com"]
    assert route["rules"] == [
        {
            "matches": [{"path": {"type": "PathPrefix", "value": "/licenses"}}],
            "backendRefs": [{"name": "acme-licraft", "port": 7700}],
            "timeouts": {"request": "0s"},
        }
    ]


@pytest.mark.parametrize(
    ("values", "error"),
    [
        ("replicas=10", "replicas"),
        ("replica=3", "replica"),
        ("bootstrap.delay=63", "boolean"),
        ("bootstrap.allowedAt=2027-13-01T00:00:00Z", "must be a time such as"),
        ("publicUrl=licenses.example.com", "publicUrl"),
        ("vendorKey=", "vendorKey is missing"),
        ("vendorKey=vendor.pub", "use --set-file"),
        ("vendorKey=-----BEGIN PRIVATE KEY-----", "contains a private key"),
        ("license=acme.lic", "use --set-file license"),
        ("existingSecrets.license=own", "either the Secret or"),
        ("ingress.enabled=true", "ingress.host is missing"),
        ("httpRoute.enabled=true", "needs httpRoute.parentRefs and publicUrl"),
        ("service.externalTrafficPolicy=Local", "needs service.type NodePort or LoadBalancer"),
        ("config.join=true", "config.join cannot be set"),
        ("config.api.tls.cert=a", "existingSecrets.apiTls"),
        ("https=null", "needs the value `https`"),
        ("publicUrl=http://10.0.0.5:7700", "write https:// in publicUrl"),
        ("ingress.enabled=true,ingress.host=a", "ingress.tlsSecret is missing"),
    ],
)
def test_bad_value_is_explained(values, error):
    done = helm("template", "acme", CHART, VENDOR_KEY, OWN_SECRETS, f"--set={values}")
    assert done.returncode == 1
    assert error in done.stderr
