# shellcheck shell=bash
# SeaweedFS as an S3 server with the bucket `torus`, for the scripts that source this instead of cluster.bash. They need root,
# and run in namespaces of their own, which have only loopback.

if [ -z "${TORUS_SERVERS:-}" ]; then
  export TORUS_SERVERS=${CARGO_TARGET_DIR:?make sets it}/servers
  # Debian has no S3 server, and its SSH server would start as a service.
  if [ ! -x "$TORUS_SERVERS/bin/mc" ]; then
    micromamba create -q -y -p "$TORUS_SERVERS" --override-channels -c conda-forge seaweedfs minio-server minio-client openssh >&2
  fi
  exec unshare --net --mount "$0" "$@"
fi
. "$(dirname "${BASH_SOURCE[0]}")/cluster.bash"
ip link set lo up
export AWS_ACCESS_KEY_ID=test AWS_SECRET_ACCESS_KEY=first-secret
s3=http://127.0.0.1:8333

s3_curl() { curl -fsS -m 5 --aws-sigv4 aws:amz:us-east-1:s3 -u "test:$AWS_SECRET_ACCESS_KEY" -H x-amz-content-sha256:UNSIGNED-PAYLOAD "$@"; }
s3_works() { s3_curl -X PUT "$s3/torus" || true; s3_curl -X PUT -d ok "$s3/torus/probe"; }

# Starts the server with the keys of the environment, and writes them to the file `keys`.
s3_up() {
  mkdir -p "$folder/s3"
  env | grep -E '^AWS_(ACCESS_KEY_ID|SECRET_ACCESS_KEY)=' >"$folder/keys"
  start s3 "$TORUS_SERVERS/bin/weed" server -ip 127.0.0.1 -dir "$folder/s3" -s3 -master.volumeSizeLimitMB 4096 -volume.max 30
  wait_for 90 s3_works
}
