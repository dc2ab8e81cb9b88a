# A real Kubernetes with the images of the chart, for the scripts that source this. They need root, Go and micromamba.
# Nothing listens on the network of this host, and no image is downloaded: the sidecars are built from their Go modules.

. "$(dirname "${BASH_SOURCE[0]}")/../scripts/processes.bash"
cache=${CARGO_TARGET_DIR:?make sets it}/kubernetes
[ -x "$cache/tools/bin/helm" ] || micromamba create -q -y -p "$cache/tools" -c conda-forge \
  kubernetes-{server,node,client}=1.34 kubernetes-helm etcd cni-plugins >&2
# Without optimisation they build in half the time.
go_build() { CGO_ENABLED=0 GOBIN=$cache/bin go "$1" -C tests/kubernetes/sidecars -gcflags=all='-N -l' -ldflags='-s -w' "${@:2}"; } # VERB ARGUMENTS...
go_build install tool
export K8S_STATE=$folder/k8s CNI_BIN=$cache/tools/lib/cni PATH=$TORUS_BIN_DIR:$PATH:$cache/tools/bin
export KUBECONFIG=$K8S_STATE/pki/admin XDG_CONFIG_HOME=$folder/config TORUS_CLUSTER=10.46.0.1:40001

cluster() { tests/kubernetes/cluster "$@"; }
control() { cluster on control "$@"; }
kubectl() { control "$cache/tools/bin/kubectl" "$@"; }
helm() { control "$cache/tools/bin/helm" "$@"; }
torusctl() { control torusctl "$@"; }
apply() { kubectl apply -f - >/dev/null; }
say() { printf '%4d s  %s\n' "$SECONDS" "$*"; }

within() { # SECONDS COMMAND...: as wait_for, for commands that are costly
  local end=$((SECONDS + $1))
  until "${@:2}" >/dev/null 2>&1; do
    ((SECONDS < end)) || fail "timed out waiting for: ${*:2}"
    sleep 1
  done
}

end() {
  local status=$? name
  if ((status)); then
    kubectl get pods,pvc --all-namespaces -o wide >&2 || true
    kubectl get events --all-namespaces --field-selector type=Warning 2>&1 | tail -n 20 >&2 || true
    # The logs of the pods on guests are not on this host.
    for name in $(kubectl get pods -o name); do { echo "---- $name" && kubectl logs "$name" --all-containers --tail 30; } >&2 || true; done
    tail -n 15 "$K8S_STATE"/control/kube-{scheduler,controller-manager}.log "$K8S_STATE"/node*/log/torus_*/*/*.log >&2 || true
  fi
  for name in "${!pids[@]}"; do [[ $name != guest* ]] || kill "${pids[$name]}" || true; done
  cluster down || true
  finish $status
}
trap end EXIT

image() { # NAME:TAG ENTRYPOINT PROGRAM...: busybox comes first, and later programs replace its commands
  local root=$folder/root name=${1##*/} program
  mkdir -p "$root" && mkdir -m 1777 "$root/tmp"
  for program in "${@:3}"; do
    program=$(type -P "$program")
    install -D --target-directory "$root/bin" "$program"
    [ "${program##*/}" != busybox ] || chroot "$root" /bin/busybox --install -s /bin
    { ldd "$program" 2>/dev/null || true; } | sed -n 's|^[^/]*\(/[^ ]*\).*|\1|p' | xargs --no-run-if-empty cp --parents --target-directory "$root"
  done
  packaging/kubernetes/archive "$root" "$1" "$2" "$K8S_STATE/images/${name/:/-}.tar"
  rm -r "$root"
}

mkdir -p "$K8S_STATE/images"
cp "$CARGO_TARGET_DIR"/package/torus-*-image.tar "$K8S_STATE/images/torus.tar"
image busybox:1.37 '/bin/sleep 2000000000' busybox
for sidecar in provisioner resizer snapshotter; do
  version=$(go version -m "$cache/bin/csi-$sidecar" | awk '$1 == "mod" { print $3 }')
  name=$(grep -o "[^ ]*/csi-$sidecar:$version$" packaging/kubernetes/chart/values.yaml) || fail "the chart has another $sidecar"
  image "$name" "/bin/csi-$sidecar" "$cache/bin/csi-$sidecar"
done
packaging/kubernetes/manifests | diff - packaging/kubernetes/torus-csi.yaml || fail "run packaging/kubernetes/manifests"

# What a distribution of Kubernetes brings for snapshots.
install_snapshots() {
  local module=github.com/kubernetes-csi/external-snapshotter/client/v8
  kubectl create -k "$(go list -C tests/kubernetes/sidecars -m -f '{{.Dir}}' $module)/config/crd" >/dev/null
  kubectl wait --for condition=Established crd --all >/dev/null
  start snapshot-controller control "$cache/bin/snapshot-controller" --kubeconfig "$KUBECONFIG" --feature-gates=CSIVolumeGroupSnapshot=true
}

claim() { # NAME SIZE [FURTHER-FIELDS]
  echo "---
{apiVersion: v1, kind: PersistentVolumeClaim, metadata: {name: $1, labels: {set: ${1%-*}}},
 spec: {storageClassName: ${class:-torus}, accessModes: [ReadWriteOnce], resources: {requests: {storage: $2}}, ${3:-}}}"
}

pod() { # NAME NODE [SCRIPT]: with a claim at /data, by default that of the same name
  echo "---
{apiVersion: v1, kind: Pod, metadata: {name: $1}, spec: {nodeName: $2, terminationGracePeriodSeconds: 1, restartPolicy: ${restart:-Always},
 volumes: [{name: data, persistentVolumeClaim: {claimName: ${claim:-$1}}}],
 containers: [{name: main, image: '${image:-busybox:1.37}', command: [sh, -ec, '${3:-sleep 2000000000}'], volumeMounts: [{name: data, mountPath: /data}]}]}}"
}

ready() { kubectl wait --for condition=Ready --timeout "${patience:-90s}" "$@" >/dev/null; }
inside() { kubectl exec "$1" -- sh -ec "$2"; } # POD SCRIPT
count() { test "$(torusctl --json volume list | jq '.volumes | length')" "$1" "$2"; } # -OPERATOR NUMBER: of volumes

# Starts three daemons beside the control plane, and writes the credentials of the driver.
torus_up() {
  local join=() n role
  for n in 1 2 3; do
    start torusd$n control torusd --data-dir "$folder/torus$n" --size "${store_size:-1GiB}" --peer-address 10.46.0.1:4000$n --no-http --auto-join "${join[@]}"
    [ $n != 1 ] || torusctl init --unattended --replication 3 >/dev/null
    join=(--join 10.46.0.1:40001 --token-file "$folder/torus1/join-token")
  done
  torusctl wait --healthy --timeout 60s >/dev/null
  for role in controller node; do torusctl credentials create kubernetes-$role --role $role --output "$folder/$role.pem" >/dev/null; done
}

# Installs the chart for those daemons, on the first two nodes. They make loop devices, and XFS, which can grow without CAP_SYS_RESOURCE.
install_driver() {
  kubectl label node node1 node2 attach=fuse >/dev/null
  helm install torus packaging/kubernetes/chart --namespace torus --create-namespace --set "peers={$TORUS_CLUSTER}" \
    --set-file "credentials.controller=$folder/controller.pem" --set-file "credentials.node=$folder/node.pem" \
    --set node.nodeSelector.attach=fuse --set-json 'controller.nodeSelector={"kubernetes.io/hostname": "node1"}' \
    --set node.attach=fuse --set-json 'storageClass.parameters={"csi.storage.k8s.io/fstype": "xfs"}' >/dev/null
}

# Runs the chart's driver on other nodes too, which make disks in another way.
copy_driver() { # NAME LABEL VALUE WAY
  kubectl get daemonset torus-node --namespace torus -o json | jq --arg app "$1" --arg key "$2" --arg value "$3" --arg way "$4" '
    .metadata = {name: "torus-\($app)", namespace: "torus"} | .spec |= (.selector.matchLabels.app = $app | .template.metadata.labels.app = $app |
      .template.spec |= (.nodeSelector = {($key): $value} | (.containers[0].env[] | select(.name == "TORUS_ATTACH").value) = $way))' | apply
}

# Prints a Deployment with the claim db. PostgreSQL comes from this host. A second container counts in it, and logs each number that was committed.
database() {
  local postgres mounts
  postgres=$(printf '%s\n' /usr/lib/postgresql/*/bin | tail -n 1)
  mounts='[{name: data, mountPath: /data}, {name: socket, mountPath: /tmp}, {name: usr, mountPath: /usr}, {name: lib, mountPath: /lib},
  {name: lib64, mountPath: /lib64}, {name: users, mountPath: /etc/passwd}]'
  cat <<END
{apiVersion: apps/v1, kind: Deployment, metadata: {name: db}, spec: {selector: {matchLabels: {app: db}}, template: {
 metadata: {labels: {app: db}}, spec: {
  securityContext: {runAsUser: $(id -u postgres), fsGroup: 1000, fsGroupChangePolicy: OnRootMismatch},
  terminationGracePeriodSeconds: 1,
  tolerations: [{key: node.kubernetes.io/unreachable, operator: Exists, effect: NoExecute, tolerationSeconds: 0}],
  volumes: [{name: data, persistentVolumeClaim: {claimName: db}}, {name: socket, emptyDir: {}}, {name: usr, hostPath: {path: /usr}},
   {name: lib, hostPath: {path: /lib}}, {name: lib64, hostPath: {path: /lib64}}, {name: users, hostPath: {path: /etc/passwd}}],
  containers: [
   {name: count, image: 'busybox:1.37', volumeMounts: $mounts, command: [/bin/sh, -c, "while /bin/sleep 0.05; do $postgres/psql -h /tmp -qAt
     -c 'create table if not exists t (n int)' -c 'insert into t select count(*) + 1 from t returning n' 2>/dev/null; done"]},
   {name: postgres, image: 'busybox:1.37', volumeMounts: $mounts, command: [/bin/sh, -ec, "[ -e /data/db ] || $postgres/initdb --no-locale /data/db;
     /bin/rm -f /data/db/postmaster.pid; exec $postgres/postgres -D /data/db -k /tmp -h ''"]}]}}}}
END
}
counted() { cat "$K8S_STATE/$1"/log/default_db-*/count/*.log 2>/dev/null | awk '{ print $NF }'; } # NODE
has_counted() { [ "$(counted "$1" | tail -n 1)" -ge "$2" ]; }
