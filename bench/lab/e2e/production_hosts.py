"""The hosts of part V: each is a network and mount namespace on one bridge, with its own /etc, /var/log and /var/lib.

The caller must be root, in network, mount and process namespaces of its own, whose end removes everything. It is the operator's and the
clients' host. production_hosts.sh stands in for ssh, scp, sudo and systemd.
"""

import os
import shutil
import subprocess
from pathlib import Path

from harness.checks import until, want

LAB = Path("/run/lab")
OPERATOR, PROXY = "10.0.0.100", "10.0.0.5"
NODES, ENGINES = ("10.0.0.1", "10.0.0.2"), ("10.0.0.11", "10.0.0.12")
ADDED_NODE = "10.0.0.3"
NAME = "llm.example.com"
KVCA_ID = 990

# What the packages of KVCA and nginx leave on a host.
ETC = {
    "passwd": f"root:x:0:0::/:\nkvca:x:{KVCA_ID}:{KVCA_ID}::/:\nwww-data:x:33:33::/:\n",
    "group": f"root:x:0:\nkvca:x:{KVCA_ID}:\nwww-data:x:33:\n",
    "logrotate.d/kvca": Path("deploy/kvca.logrotate").read_text(),
    "nginx/conf.d/.keep": "",
    "nginx/nginx.conf": """daemon off; user www-data; worker_processes 2; pid /var/log/nginx.own-pid; error_log stderr warn;
events { worker_connections 768; }
http {
  access_log off;
  client_body_temp_path /var/log/spool; proxy_temp_path /var/log/spool;
  fastcgi_temp_path /var/log/spool; scgi_temp_path /var/log/spool; uwsgi_temp_path /var/log/spool;
  include /etc/nginx/conf.d/*.conf;
}
""",
}


def run(script: str) -> str:
    """Runs commands in the operator's shell, and returns their output. Each must succeed."""
    done = subprocess.run(
        ["bash", "-ec", script],
        cwd=LAB / "operator",
        capture_output=True,
        text=True,
        timeout=60,
        check=False,
    )
    want(done.returncode == 0, script, "failed:", done.stdout, done.stderr)
    return done.stdout


def ssh(host: str, command: str) -> str:
    return run(f"ssh -t {host} '{command}'")


def file_of(host: str, path: str) -> Path:
    """Returns where the operator sees a file of a host's /etc or /var/log."""
    return LAB / host / path.lstrip("/")


def make_network(kvca: str, nginx: str) -> None:
    os.umask(0o022)
    subprocess.run(["mount", "-t", "tmpfs", "lab", LAB.parent], check=True)
    (LAB / "operator").mkdir(parents=True)
    (LAB / "bin").mkdir()
    for name in ("ssh", "scp", "sudo", "systemctl"):
        shutil.copy(Path(__file__).with_suffix(".sh"), LAB / "bin" / name)
    shutil.copy(kvca, LAB / "bin/kvca")  # the user kvca may not reach the repository
    for name in [name for name in os.environ if name.lower().endswith("_proxy")]:
        del os.environ[name]
    os.environ["PATH"] = f"{LAB}/bin:{os.environ['PATH']}"
    os.environ.update(LAB=str(LAB), LAB_NGINX=os.path.abspath(nginx))
    (LAB / "hosts").write_text(f"127.0.0.1 localhost\n{PROXY} {NAME}\n")
    run(f"mount --bind {LAB}/hosts /etc/hosts")
    run("ip link set lo up; ip link add lan type bridge; ip link set lan up")
    for address in (OPERATOR, *ENGINES):
        run(f"ip address add {address}/24 dev lan")


def install_package(address: str) -> None:
    """Leaves KVCA's directories on a host as they are on a new one."""
    for path in ("/etc/kvca", "/var/log/kvca", "/var/lib/kvca"):
        directory = file_of(address, path)
        shutil.rmtree(directory, ignore_errors=True)
        directory.mkdir(parents=True)
        os.chown(directory, KVCA_ID, KVCA_ID)
    shutil.copy("deploy/kvca.yaml", file_of(address, "/etc/kvca"))


def make_host(address: str, authority: Path) -> None:
    """Makes a host whose system knows an authority."""
    files = {**ETC, "ssl/certs/ca-certificates.crt": authority.read_text()}
    for name, text in files.items():
        file = file_of(address, "/etc/" + name)
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_text(text)
    own = LAB / address
    (own / "home").mkdir()
    install_package(address)
    script = f"for d in etc var/log var/lib; do mount --bind {own}/$d /$d; done; echo $$ >{own}/pid; exec sleep infinity"
    holder = subprocess.Popen(["unshare", "--net", "--mount", "sh", "-ec", script])
    until((own / "pid").exists, 10, "no host")
    wire = f"wire{holder.pid}"
    run(f"ip link add {wire} type veth peer name eth0 netns {holder.pid}")
    run(f"ip link set {wire} master lan up")
    ssh(address, f"ip address add {address}/24 dev eth0")
    ssh(address, "ip link set eth0 up && ip link set lo up")


def make_certificates() -> Path:
    """Gives the operator tls.crt and tls.key from an intermediate authority, and returns the root, which the operator's system knows."""
    new = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes -days 90"
    run(f"""
        {new} -subj /CN=root -keyout root.key -out root.crt
        {new} -subj /CN=intermediate -CA root.crt -CAkey root.key -keyout middle.key -out middle.crt
        {new} -subj /CN={NAME} -CA middle.crt -CAkey middle.key -keyout tls.key -out tls.crt \
          -addext subjectAltName=DNS:{NAME} -addext basicConstraints=CA:FALSE
        cat middle.crt >>tls.crt
        cp tls.crt real.crt; cp tls.key real.key
    """)
    root = LAB / "operator/root.crt"
    os.environ.update(SSL_CERT_FILE=str(root), CURL_CA_BUNDLE=str(root))
    return root
