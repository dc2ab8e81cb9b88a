// The node, under the faults that users of other drivers complain of.
package driver

import (
	"fmt"
	"os"
	"os/exec"
	"testing"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"google.golang.org/grpc/codes"
)

func inUseBy(t *testing.T, name string) string {
	return sh(t, "torusctl --json volume info "+name+" | jq -r .in_use_by")
}

func TestDataIsNeverFormattedAndAFailedStepLeavesNothing(t *testing.T) {
	controller, node := start(t, "controller"), start(t, "node")
	raw, files := capability("raw", oneNode), capability("ext4", oneNode)
	volume := controller.create("data", size, raw, nil)
	empty := controller.create("empty-clone", size, files, volume)
	path, unmount := node.mount(volume, raw)
	// Far from where anybody looks for a signature.
	sh(t, "echo precious | dd of="+path+" bs=1M seek=200 conv=fsync,notrunc status=none")
	unmount()
	for _, volume := range []*csi.Volume{volume, controller.create("clone", size, files, volume)} {
		refused(t, node.stage(volume, files), codes.FailedPrecondition, "has data")
	}
	expect(t, inUseBy(t, "data")+sh(t, "ls "+node.dir+"/notes"), "null")
	expect(t, sh(t, "torusctl volume export data - 2>/dev/null | tr -d '\\0'"), "precious")
	node.mount(empty, files)
}

func TestAnInterruptedMkfsIsRepeated(t *testing.T) {
	controller, node, use := start(t, "controller"), start(t, "node"), capability("ext4", oneNode)
	volume := controller.create("half", size, use, nil)
	sh(t, "mkdir "+node.dir+"/bin")
	script := "#!/bin/bash\nyes | dd of=${!#} count=64 conv=fsync status=none\nkill -9 $PPID\n"
	must(0, os.WriteFile(node.dir+"/bin/mkfs.ext4", []byte(script), 0o700))
	refused(t, node.stage(volume, use), codes.Unavailable, "")
	sh(t, "rm -r "+node.dir+"/bin")
	node.kill()
	node.run()
	path, unmount := node.mount(volume, use)
	expect(t, sh(t, "torusctl --json volume info half | jq -r '.labels | .formatted + .formatting'"), "ext4")

	// A node that had stalled says only now that it begins.
	sh(t, "echo kept >"+path+"/file; torusctl volume set half --label formatting=ext4")
	unmount()
	node.mount(volume, use)
	expect(t, sh(t, "cat "+path+"/file"), "kept")
}

func TestFileSystemsGrowAndMountBesideTheirSource(t *testing.T) {
	controller, node, use := start(t, "controller"), start(t, "node"), capability("", oneNode)
	exceeds := func(volume *csi.Volume, path string, bytes int64) {
		t.Helper()
		expect(t, node.statistics(volume, path).Usage[0].Total > bytes, true)
	}
	source := controller.create("source", size, use, nil)
	path, unmount := node.mount(source, use)
	sh(t, "echo synced >"+path+"/file; sync "+path+"/file")
	clone := controller.create("larger", 2*size, use, source)
	copied, _ := node.mount(clone, use)
	expect(t, sh(t, "cat "+copied+"/file"), "synced")
	exceeds(clone, copied, size)

	grow := func(bytes int64) *csi.CapacityRange {
		wanted := &csi.CapacityRange{RequiredBytes: bytes}
		must(controller.ControllerExpandVolume(background, &csi.ControllerExpandVolumeRequest{VolumeId: source.VolumeId, CapacityRange: wanted}))
		return wanted
	}
	expand := &csi.NodeExpandVolumeRequest{VolumeId: source.VolumeId, VolumePath: path, CapacityRange: grow(2 * size)}
	// A program that claims success without growing anything.
	sh(t, "mkdir "+node.dir+"/bin; cd "+node.dir+`/bin; ln -s /bin/true resize2fs
		printf '#!/bin/sh\n[ $1 = -d ] || exec %s "$@"' "$(type -P xfs_growfs)" >xfs_growfs; chmod +x xfs_growfs`)
	_, err := node.NodeExpandVolume(background, expand)
	refused(t, err, codes.Unavailable, "has stayed at")
	sh(t, "rm -r "+node.dir+"/bin")
	expect(t, must(node.NodeExpandVolume(background, expand)).CapacityBytes, 2*size)
	exceeds(source, path, size)
	unmount()
	grow(3 * size)
	node.mount(source, use)
	exceeds(source, path, 2*size)
}

func TestALostStagingMountIsMadeAgain(t *testing.T) {
	controller, node, use := start(t, "controller"), start(t, "node"), capability("", onePod)
	volume := controller.create("lost", size, use, nil)
	path, _ := node.mount(volume, use)
	sh(t, "echo there >"+path+"/file")
	refused(t, node.publish(volume, use, path+"2"), codes.FailedPrecondition, "one pod")
	node.unpublish(volume, path)
	sh(t, "umount "+node.staging(volume))
	must(0, node.publish(volume, use, path))
	expect(t, sh(t, "cat "+path+"/file"), "there")
}

func TestASecondPersistentVolumeMayHaveFewerMountOptions(t *testing.T) {
	controller, node := start(t, "controller"), start(t, "node")
	with := func(options ...string) *csi.VolumeCapability {
		use := capability("", oneNode)
		use.GetMount().MountFlags = options
		return use
	}
	volume := controller.create("twice", size, with(), nil)
	path, _ := node.mount(volume, with("noatime"))
	sh(t, "echo there >"+path+"/file")
	refused(t, node.publish(volume, with("noexec"), path+"2"), codes.AlreadyExists, "different options")
	must(0, node.publish(volume, with(), path+"2"))
	expect(t, sh(t, "cat "+path+"2/file"), "there")
	node.unpublish(volume, path+"2")
}

func TestMountsWithoutAPodGoAtTheStart(t *testing.T) {
	controller, node, use := start(t, "controller"), start(t, "node"), capability("", oneNode)
	kept, orphan := controller.create("kept", size, use, nil), controller.create("orphan", size, use, nil)
	path, _ := node.mount(kept, use)
	forgotten := node.dir + "/pods/1/volumes/kubernetes.io~csi/orphan/mount"
	must(0, node.publish(orphan, use, forgotten))
	node.kill()
	node.run()
	until(t, "the orphan is gone", func() bool { return sh(t, "ls "+node.dir+"/notes") == kept.VolumeId })
	expect(t, inUseBy(t, "orphan"), "null")
	sh(t, "! test -e "+forgotten+" && mountpoint "+path)
	// After a boot, only the folder is left.
	sh(t, "mkdir "+forgotten)
	node.unpublish(orphan, forgotten)
	sh(t, "! test -e "+forgotten)
}

func TestManyNodesReadASnapshotWithAnOpenLog(t *testing.T) {
	controller, node := start(t, "controller"), start(t, "node")
	use, reading := capability("", oneNode), capability("", manyRead)
	source := controller.create("source", size, use, nil)
	path, _ := node.mount(source, use)
	sh(t, "echo in the log >"+path+"/file; sync "+path+"/file")
	nodes := []*plugin{node}
	if *attach == "fuse" {
		nodes = append(nodes, start(t, "node"))
	}
	shared := controller.create("shared", size, reading, controller.snapshot("open", source))
	for _, node := range nodes {
		path, _ := node.mount(shared, reading)
		expect(t, sh(t, "! touch "+path+"/new 2>/dev/null && cat "+path+"/file"), "in the log")
	}
}

func TestTwoNodesHandOverARawDisk(t *testing.T) {
	needs(t, "fuse")
	controller, nodes := start(t, "controller"), []*plugin{start(t, "node"), start(t, "node")}
	shared, own := capability("raw", manyWrite), capability("raw", oneNode)
	volume := controller.create("machine", size, shared, nil)
	_, unmount := nodes[0].mount(volume, own)
	refused(t, nodes[1].stage(volume, own), codes.FailedPrecondition, "in use by")
	unmount()
	from, _ := nodes[0].mount(volume, shared)
	to, _ := nodes[1].mount(volume, shared)
	for turn := range 4 {
		sh(t, fmt.Sprintf("echo %d | dd of=%s bs=4k conv=sync,notrunc oflag=direct status=none", turn, from))
		expect(t, sh(t, "dd if="+to+" bs=4k count=1 iflag=direct status=none | head -n 1"), fmt.Sprint(turn))
		from, to = to, from
	}
}

func TestDisksOutliveTheDriver(t *testing.T) {
	needs(t, "nbd")
	controller, node, use := start(t, "controller"), start(t, "node"), capability("", oneNode)
	volume := controller.create("busy", size, use, nil)
	path, _ := node.mount(volume, use)
	writer := exec.Command("bash", "-ec", "for ((n = 1; ; n++)); do echo $n >>lines; sync lines; [ ! -e end ] || exit 0; done")
	writer.Dir = path
	must(0, writer.Start())
	for range 2 {
		before := sh(t, "cat "+path+"/lines 2>&1 | wc -l")
		until(t, "it writes", func() bool { return sh(t, "cat "+path+"/lines 2>&1 | wc -l") != before })
		node.killAll()
		node.run()
		sh(t, "sync -f "+path)
	}
	sh(t, "touch "+path+"/end")
	must(0, writer.Wait())
	sh(t, "echo 3 >/proc/sys/vm/drop_caches; cd "+path+"; seq $(wc -l <lines) | cmp - lines")
}

func TestADiskThatAnotherHostHasUsedFailsAndComesBack(t *testing.T) {
	needs(t, "nbd")
	controller, node, use := start(t, "controller"), start(t, "node"), capability("", oneNode)
	volume := controller.create("moved", size, use, nil)
	path, unmount := node.mount(volume, use)
	sh(t, "echo synced >"+path+"/file; sync -f "+path)
	comesBack := func(times string) {
		until(t, "the disk is given up", func() bool {
			return sh(t, "grep -c 'can no longer be used on this node' "+node.dir+"/log || true") == times
		})
		expect(t, node.statistics(volume, path).VolumeCondition.Abnormal, true)
		sh(t, "! (echo late >"+path+"/file && sync "+path+"/file)")
		unmount()
		_, unmount = node.mount(volume, use)
		expect(t, sh(t, "cat "+path+"/file"), "synced")
	}
	node.killAll()
	sh(t, "torusctl volume evict moved")
	node.run()
	comesBack("1")
	sh(t, "torusctl volume evict moved")
	comesBack("2")
}
