// The controller, when calls are interrupted, repeated, and come in any order.
package driver

import (
	"fmt"
	"math/rand"
	"os"
	"sync"
	"testing"
	"time"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"google.golang.org/grpc/codes"
)

func names(t *testing.T) string {
	return sh(t, "torusctl --json volume list | jq -r '[.volumes[] | .name, .snapshots[].name] | join(\" \")'")
}

func TestRetriesThatOverlapGetTheSameAnswer(t *testing.T) {
	controller, raw := start(t, "controller"), capability("raw", oneNode)
	source := controller.create("source", size, raw, nil)
	var all sync.WaitGroup
	found := make([]string, 20)
	for n := range found {
		all.Add(1)
		go func() {
			defer all.Done()
			found[n] = controller.create("copy", size, raw, source).String() + controller.snapshot("once", source).String()
		}()
	}
	all.Wait()
	for _, answer := range found {
		expect(t, answer, found[0])
	}
	other := request("copy", size, raw, source)
	other.Parameters = map[string]string{"iops": "100"}
	for _, other := range []*csi.CreateVolumeRequest{other, request("copy", size, raw, nil), request("copy", 2*size, raw, source)} {
		_, err := controller.CreateVolume(background, other)
		refused(t, err, codes.AlreadyExists, "copy")
	}
}

func TestAttributesChangeWhileAVolumeIsInUse(t *testing.T) {
	controller, node, raw := start(t, "controller"), start(t, "node"), capability("raw", oneNode)
	asked := request("tuned", size, raw, nil)
	asked.Parameters = map[string]string{"iops": "100", "burst": "2s"}
	asked.MutableParameters = map[string]string{"iops": "9000"}
	volume := must(controller.CreateVolume(background, asked)).Volume
	t.Cleanup(func() { controller.delete(volume) })
	settings := func() string {
		return sh(t, "torusctl --json volume info tuned | jq -c '[.limits.iops, .limits.burst_ms, .compress, .home]'")
	}
	expect(t, settings(), `[9000,2000,false,"none"]`)
	modify := func(attributes map[string]string) error {
		_, err := controller.ControllerModifyVolume(background, &csi.ControllerModifyVolumeRequest{VolumeId: volume.VolumeId, MutableParameters: attributes})
		return err
	}

	path, _ := node.mount(volume, raw)
	for range 2 {
		must(0, modify(map[string]string{"iops": "off", "compress": "true", "home": "follow"}))
		expect(t, settings(), `[null,2000,true,"follow"]`)
	}
	sh(t, "yes | dd of="+path+" bs=1M count=4 iflag=fullblock conv=fsync,notrunc status=none")

	// A refused class changes nothing, not even what is right in it.
	for key, value := range map[string]string{"replication": "1", "bandwidth": "fast", "class": "tape"} {
		refused(t, modify(map[string]string{"iops": "7", key: value}), codes.InvalidArgument, key)
	}
	expect(t, settings(), `[null,2000,true,"follow"]`)
}

func TestAKilledControllerLeavesNothingHalfDone(t *testing.T) {
	controller, node, raw := start(t, "controller"), start(t, "node"), capability("raw", oneNode)
	random, interrupted := rand.New(rand.NewSource(36)), 0
	// The call is killed at some point, and then repeated until it succeeds.
	killed := func(call func() error) {
		process := controller.process.Process
		time.AfterFunc(time.Duration(random.Intn(1<<random.Intn(7)*1000))*time.Microsecond, func() { process.Kill() })
		if call() != nil {
			interrupted++
		}
		controller.process.Wait()
		controller.run()
		until(t, "the call succeeds", func() bool { return call() == nil })
	}
	create := func(name string, source any) (volume *csi.Volume) {
		killed(func() error {
			answer, err := controller.CreateVolume(background, request(name, size, raw, source))
			volume = answer.GetVolume()
			return err
		})
		return volume
	}
	for round := range 4 {
		volumes := []*csi.Volume{create("a", nil), create("b", nil)}
		path, unmount := node.mount(volumes[0], raw)
		_, unmountOther := node.mount(volumes[1], raw)
		sh(t, fmt.Sprintf("echo %d | dd of=%s conv=fsync,notrunc status=none", round, path))
		var group *csi.VolumeGroupSnapshot
		killed(func() error {
			answer, err := controller.CreateVolumeGroupSnapshot(background, &csi.CreateVolumeGroupSnapshotRequest{Name: "g", SourceVolumeIds: []string{volumes[0].VolumeId, volumes[1].VolumeId}})
			group = answer.GetGroupSnapshot()
			return err
		})
		expect(t, len(must(controller.ListSnapshots(background, &csi.ListSnapshotsRequest{})).Entries), 2)
		volumes = append(volumes, create("live", volumes[0]), create("restored", group.Snapshots[0]))
		expect(t, sh(t, "for v in live restored; do torusctl volume export $v - 2>/dev/null | head -c 2; done"), fmt.Sprintf("%d\n%d", round, round))
		unmount()
		unmountOther()
		for _, volume := range volumes {
			killed(func() error {
				_, err := controller.DeleteVolume(background, &csi.DeleteVolumeRequest{VolumeId: volume.VolumeId})
				return err
			})
		}
		killed(func() error {
			_, err := controller.DeleteVolumeGroupSnapshot(background, &csi.DeleteVolumeGroupSnapshotRequest{GroupSnapshotId: group.GroupSnapshotId})
			return err
		})
		expect(t, names(t), "")
	}
	t.Log(interrupted, "of 40 calls were interrupted")
}

func TestClonesAndSnapshotsBlockNoDeletion(t *testing.T) {
	controller, node, use := start(t, "controller"), start(t, "node"), capability("", oneNode)
	source := controller.create("source", size, use, nil)
	path, unmount := node.mount(source, use)
	sh(t, "echo kept >"+path+"/file; sync -f "+path)
	snapshot := controller.snapshot("monday", source)
	_, err := controller.DeleteVolume(background, &csi.DeleteVolumeRequest{VolumeId: source.VolumeId})
	refused(t, err, codes.FailedPrecondition, "in use")
	unmount()
	controller.delete(source)
	restored := controller.create("restored", size, use, snapshot)
	controller.deleteSnapshot(snapshot)
	second := controller.create("source", size, use, restored)
	controller.delete(restored)
	path, unmount = node.mount(second, use)
	expect(t, sh(t, "cat "+path+"/file"), "kept")
	unmount()
	controller.delete(second)
	expect(t, names(t), "")
}

func TestListsGoOnInPagesWhileVolumesAreDeleted(t *testing.T) {
	controller := start(t, "controller")
	for n := range 140 {
		controller.create(fmt.Sprint("page-", n), mib, capability("raw", oneNode), nil)
	}
	seen, page := 0, &csi.ListVolumesResponse{}
	for seen == 0 || page.NextToken != "" {
		page = must(controller.ListVolumes(background, &csi.ListVolumesRequest{MaxEntries: 50, StartingToken: page.NextToken}))
		seen += len(page.Entries)
		expect(t, page.Entries[0].Status.VolumeCondition.Abnormal, false)
		controller.delete(page.Entries[0].Volume)
	}
	expect(t, seen, 140)
}

func TestEachPartHasOnlyItsRights(t *testing.T) {
	controller, node, raw := start(t, "controller"), start(t, "node"), capability("raw", oneNode)
	id := sh(t, "torusctl --json volume create foreign 1MiB | jq .id")
	controller.delete(&csi.Volume{VolumeId: id})
	_, err := controller.CreateVolume(background, request("copy", mib, raw, &csi.Volume{VolumeId: id}))
	refused(t, err, codes.NotFound, id)

	own, other := controller.create("own", mib, raw, nil), controller.create("other", mib, raw, nil)
	refused(t, node.stage(&csi.Volume{VolumeId: own.VolumeId}, raw), codes.NotFound, "may use")
	refused(t, node.stage(&csi.Volume{VolumeId: own.VolumeId, VolumeContext: other.VolumeContext}, raw), codes.PermissionDenied, "ticket")
	_, unmount := node.mount(own, raw)
	sh(t, "cp "+node.dir+"/notes/*/credentials.pem "+node.dir)
	list := "torusctl --credentials " + node.dir + "/credentials.pem --json volume list 2>&1 | jq -r '.error // .volumes[].name'"
	expect(t, sh(t, list), "own")
	unmount()
	expect(t, sh(t, list+" | grep -c revoked"), "1")

	// A volume that an admin has made needs a secret.
	sh(t, "torusctl credentials create app --volume foreign --output "+node.dir+"/app.pem")
	secrets := map[string]string{"credentials.pem": sh(t, "cat "+node.dir+"/app.pem")}
	foreign := &csi.Volume{VolumeId: id}
	must(0, os.Mkdir(node.staging(foreign), 0o750))
	must(node.NodeStageVolume(background, &csi.NodeStageVolumeRequest{VolumeId: id, StagingTargetPath: node.staging(foreign), VolumeCapability: raw, Secrets: secrets}))
	// The next driver frees a volume without pods, and keeps its secret for the pod that comes.
	node.kill()
	node.run()
	until(t, "it is free", func() bool { return sh(t, "ls "+node.dir+"/notes/*/ | grep -c staged || true") == "0" })
	path := node.dir + "/pod"
	must(node.NodePublishVolume(background, &csi.NodePublishVolumeRequest{VolumeId: id, StagingTargetPath: node.staging(foreign), TargetPath: path, VolumeCapability: raw}))
	must(node.NodeUnpublishVolume(background, &csi.NodeUnpublishVolumeRequest{VolumeId: id, TargetPath: path}))
	must(node.NodeUnstageVolume(background, &csi.NodeUnstageVolumeRequest{VolumeId: id, StagingTargetPath: node.staging(foreign)}))
	expect(t, sh(t, "ls "+node.dir+"/notes"), "")
	sh(t, "torusctl volume delete foreign")
}

func TestWhatANodeHasGotIsRevokedWithIt(t *testing.T) {
	controller, node, raw := start(t, "controller"), start(t, "node"), capability("raw", oneNode)
	_, unmount := node.mount(controller.create("stolen", mib, raw, nil), raw)
	// Other tests need the credentials of the nodes. What is revoked goes by their name.
	twin := sh(t, "torusctl --json credentials create kubernetes-node --role node --output "+node.dir+"/twin.pem | jq -r .id")
	sh(t, "cp "+node.dir+"/notes/*/credentials.pem "+node.dir+"; torusctl credentials revoke "+twin)
	until(t, "they are refused", func() bool {
		return sh(t, "torusctl --credentials "+node.dir+"/credentials.pem volume list 2>&1 | grep -c revoked || true") == "1"
	})
	if *attach == "nbd" {
		until(t, "the disk's process has ended", func() bool { return sh(t, "ls "+node.dir+"/notes/*/ | grep -c ending || true") == "1" })
	}
	unmount()
	sh(t, "torusctl volume evict stolen")
}

func TestACloneCannotHaveOtherCopiesThanItsSource(t *testing.T) {
	controller, raw := start(t, "controller"), capability("raw", oneNode)
	clone := request("fewer", mib, raw, controller.create("three", mib, raw, nil))
	clone.Parameters = map[string]string{"replication": "2"}
	_, err := controller.CreateVolume(background, clone)
	refused(t, err, codes.InvalidArgument, "the source has replication 3")
}
