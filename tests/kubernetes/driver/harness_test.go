// Tests torus-csi without Kubernetes, with the messages of the specification itself. tests/kubernetes/sanity starts a cluster
// and runs this. This file starts the driver and wraps its calls.
package driver

import (
	"context"
	"flag"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/status"
)

var (
	attach      = flag.String("attach", "fuse", "how nodes make disks: nbd or fuse")
	fileSystem  = flag.String("file-system", "xfs", "the default of the nodes")
	credentials = flag.String("credentials", "", "the folder with controller.pem and node.pem")
	background  = context.Background()
)

const (
	mib = 1 << 20
	// XFS needs 300 MiB.
	size      = 320 * mib
	oneNode   = csi.VolumeCapability_AccessMode_SINGLE_NODE_MULTI_WRITER
	onePod    = csi.VolumeCapability_AccessMode_SINGLE_NODE_SINGLE_WRITER
	manyRead  = csi.VolumeCapability_AccessMode_MULTI_NODE_READER_ONLY
	manyWrite = csi.VolumeCapability_AccessMode_MULTI_NODE_MULTI_WRITER
)

// A process of the driver.
type plugin struct {
	csi.ControllerClient
	csi.GroupControllerClient
	csi.NodeClient
	t         *testing.T
	dir       string
	arguments []string
	process   *exec.Cmd
	// The command that starts the driver, if there is one.
	wrapper []string
	// Those of each request to stage.
	secrets map[string]string
}

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

func start(t *testing.T, mode string) *plugin {
	// The path of a socket must be short.
	p := &plugin{t: t, dir: must(os.MkdirTemp(*credentials, mode))}
	p.arguments = []string{mode, "--socket", p.socket(), "--credentials", filepath.Join(*credentials, mode+".pem")}
	if mode == "node" {
		p.arguments = append(p.arguments, "--name", filepath.Base(p.dir), "--notes", p.dir+"/notes", "--attach", *attach, "--file-system", *fileSystem)
	}
	p.run()
	t.Cleanup(func() {
		p.kill()
		if t.Failed() {
			t.Logf("the log of the %s:\n%s", mode, must(os.ReadFile(p.dir+"/log")))
		}
	})
	return p
}

func (p *plugin) socket() string { return p.dir + "/socket" }

// Programs in the folder bin of the plugin replace those of the host.
func (p *plugin) run() {
	words := slices.Concat(p.wrapper, []string{"torus-csi"}, p.arguments)
	p.process = exec.Command(words[0], words[1:]...)
	p.process.Env = append(os.Environ(), "TORUS_JOURNAL="+p.dir+"/journal", "PATH="+p.dir+"/bin:"+os.Getenv("PATH"))
	p.process.Stderr = must(os.OpenFile(p.dir+"/log", os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600))
	must(0, p.process.Start())
	var connection *grpc.ClientConn
	until(p.t, "the driver answers", func() bool {
		connection = must(grpc.NewClient("unix://"+p.socket(), grpc.WithTransportCredentials(insecure.NewCredentials())))
		_, err := csi.NewIdentityClient(connection).Probe(background, &csi.ProbeRequest{})
		return err == nil
	})
	p.ControllerClient, p.GroupControllerClient = csi.NewControllerClient(connection), csi.NewGroupControllerClient(connection)
	p.NodeClient = csi.NewNodeClient(connection)
}

func (p *plugin) kill() {
	p.process.Process.Kill()
	p.process.Wait()
}

// Kills the driver with the processes of its disks, as the end of its container does.
func (p *plugin) killAll() {
	p.process.Process.Signal(syscall.SIGSTOP)
	for _, list := range must(filepath.Glob("/proc/" + strconv.Itoa(p.process.Process.Pid) + "/task/*/children")) {
		for _, child := range strings.Fields(string(must(os.ReadFile(list)))) {
			syscall.Kill(must(strconv.Atoi(child)), syscall.SIGKILL)
		}
	}
	p.kill()
}

// Drops what other daemons send to this one for the next second. Its clients still reach it.
// A slow disk would not do: a follower applies entries from its memory.
func holdBack(t *testing.T, address string) {
	// The guest in which nbd is tested does not load nftables.
	needs(t, "fuse")
	ports := sh(t, "ss -Htnp dst "+address+` | awk '/"torusd"/ { sub(/.*:/, "", $4); print $4 }' | paste -sd ,`)
	_, port, _ := strings.Cut(address, ":")
	sh(t, `nft 'table ip lag {
		set held { type inet_service; timeout 1s; elements = { `+ports+` }; }
		chain input { type filter hook input priority 0; tcp sport @held tcp dport `+port+` drop; }
	}'`)
	t.Cleanup(func() { sh(t, "nft delete table ip lag") })
}

func until(t *testing.T, what string, isSo func() bool) {
	t.Helper()
	for end := time.Now().Add(90 * time.Second); !isSo(); time.Sleep(20 * time.Millisecond) {
		if time.Now().After(end) {
			t.Fatal("waited in vain until", what)
		}
	}
}

func expect[T comparable](t *testing.T, found, expected T) {
	t.Helper()
	if found != expected {
		t.Fatalf("found %v, expected %v", found, expected)
	}
}

func refused(t *testing.T, err error, code codes.Code, part string) {
	t.Helper()
	if status.Code(err) != code || !strings.Contains(err.Error(), part) {
		t.Fatalf("found %v, expected %v with %q", err, code, part)
	}
}

// Runs a line of the shell, which must succeed, and returns its output.
func sh(t *testing.T, line string) string {
	t.Helper()
	output, err := exec.Command("bash", "-euc", line).CombinedOutput()
	if err != nil {
		t.Fatalf("%s: %v\n%s", line, err, output)
	}
	return strings.TrimSpace(string(output))
}

// kind is "raw" or a file system.
func capability(kind string, mode csi.VolumeCapability_AccessMode_Mode) *csi.VolumeCapability {
	found := &csi.VolumeCapability{AccessMode: &csi.VolumeCapability_AccessMode{Mode: mode}}
	found.AccessType = &csi.VolumeCapability_Mount{Mount: &csi.VolumeCapability_MountVolume{FsType: kind}}
	if kind == "raw" {
		found.AccessType = &csi.VolumeCapability_Block{Block: &csi.VolumeCapability_BlockVolume{}}
	}
	return found
}

func request(name string, bytes int64, use *csi.VolumeCapability, source any) *csi.CreateVolumeRequest {
	made := &csi.CreateVolumeRequest{Name: name, CapacityRange: &csi.CapacityRange{RequiredBytes: bytes}, VolumeCapabilities: []*csi.VolumeCapability{use}}
	switch source := source.(type) {
	case *csi.Snapshot:
		made.VolumeContentSource = &csi.VolumeContentSource{Type: &csi.VolumeContentSource_Snapshot{Snapshot: &csi.VolumeContentSource_SnapshotSource{SnapshotId: source.SnapshotId}}}
	case *csi.Volume:
		made.VolumeContentSource = &csi.VolumeContentSource{Type: &csi.VolumeContentSource_Volume{Volume: &csi.VolumeContentSource_VolumeSource{VolumeId: source.VolumeId}}}
	}
	return made
}

// The volume is deleted at the end of the test.
func (p *plugin) create(name string, bytes int64, use *csi.VolumeCapability, source any) *csi.Volume {
	volume := must(p.CreateVolume(background, request(name, bytes, use, source))).Volume
	p.t.Cleanup(func() { p.delete(volume) })
	return volume
}

func (p *plugin) delete(volume *csi.Volume) {
	must(p.DeleteVolume(background, &csi.DeleteVolumeRequest{VolumeId: volume.VolumeId}))
}

func (p *plugin) snapshot(name string, volume *csi.Volume) *csi.Snapshot {
	snapshot := must(p.CreateSnapshot(background, &csi.CreateSnapshotRequest{Name: name, SourceVolumeId: volume.VolumeId})).Snapshot
	p.t.Cleanup(func() { p.deleteSnapshot(snapshot) })
	return snapshot
}

func (p *plugin) deleteSnapshot(snapshot *csi.Snapshot) {
	must(p.DeleteSnapshot(background, &csi.DeleteSnapshotRequest{SnapshotId: snapshot.SnapshotId}))
}

func (p *plugin) staging(volume *csi.Volume) string { return p.dir + "/staged-" + volume.VolumeId }

func (p *plugin) stage(volume *csi.Volume, use *csi.VolumeCapability) error {
	// kubelet makes the folders. That of a lost disk cannot even be looked at.
	os.Mkdir(p.staging(volume), 0o750)
	_, err := p.NodeStageVolume(background, &csi.NodeStageVolumeRequest{VolumeId: volume.VolumeId, StagingTargetPath: p.staging(volume), VolumeCapability: use, VolumeContext: volume.VolumeContext, Secrets: p.secrets})
	return err
}

func (p *plugin) publish(volume *csi.Volume, use *csi.VolumeCapability, path string) error {
	must(0, os.MkdirAll(filepath.Dir(path), 0o750))
	_, err := p.NodePublishVolume(background, &csi.NodePublishVolumeRequest{VolumeId: volume.VolumeId, StagingTargetPath: p.staging(volume), TargetPath: path, VolumeCapability: use, VolumeContext: volume.VolumeContext})
	return err
}

func (p *plugin) unpublish(volume *csi.Volume, path string) {
	must(p.NodeUnpublishVolume(background, &csi.NodeUnpublishVolumeRequest{VolumeId: volume.VolumeId, TargetPath: path}))
}

// Stages and publishes a volume. Returns its path, and how to undo both. The end of the test does that too.
func (p *plugin) mount(volume *csi.Volume, use *csi.VolumeCapability) (string, func()) {
	path := p.dir + "/pod-" + volume.VolumeId
	undo := func() {
		p.unpublish(volume, path)
		must(p.NodeUnstageVolume(background, &csi.NodeUnstageVolumeRequest{VolumeId: volume.VolumeId, StagingTargetPath: p.staging(volume)}))
	}
	p.t.Cleanup(undo)
	must(0, p.stage(volume, use))
	must(0, p.publish(volume, use, path))
	return path, undo
}

func (p *plugin) statistics(volume *csi.Volume, path string) *csi.NodeGetVolumeStatsResponse {
	return must(p.NodeGetVolumeStats(background, &csi.NodeGetVolumeStatsRequest{VolumeId: volume.VolumeId, VolumePath: path}))
}

// With the kernel's driver, all nodes of this host would share a device.
func needs(t *testing.T, way string) {
	if *attach != way {
		t.Skip("needs -attach", way)
	}
}
