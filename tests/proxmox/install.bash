# Installs the package torus-proxmox, the files of the package torus that it needs, and the stand-ins for Proxmox and systemd. Only
# for the disposable systems that `run` starts.

[ -n "${TORUS_VM_SYSTEM-}" ] || [ "$HOSTNAME" = torus-kernel ] || fail 'start this with tests/proxmox/run'
dpkg --extract "$(packaging/proxmox/build "${folder:?comes from processes.bash}")" /
cp packaging/*.{service,socket} /usr/lib/systemd/system/
cp -r tests/proxmox/lib/* /usr/share/perl5/
cp tests/kernel/systemctl /usr/bin/

# The plugin must find the cluster by this file alone.
configure_plugin() {
  torusctl client create host --role admin --output "$folder/host.pem"
  printf '#TORUS_CLUSTER=unused\nTORUS_CLUSTER="%s"\nTORUS_CREDENTIALS=%s\n' "$TORUS_CLUSTER" "$folder/host.pem" >/etc/default/torus
}
