// What follows the installation: wrong settings, upgrades, reboots, classes with schedules and keys, and restores.
package driver

import (
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"strings"
	"testing"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"google.golang.org/grpc/codes"
)

func (p *plugin) createIn(class map[string]string, name string, bytes int64, use *csi.VolumeCapability) (*csi.Volume, error) {
	wanted := request(name, bytes, use, nil)
	wanted.Parameters, wanted.Secrets = class, p.secrets
	made, err := p.CreateVolume(background, wanted)
	if err == nil {
		p.t.Cleanup(func() { p.delete(made.Volume) })
	}
	return made.GetVolume(), err
}

func TestAFolderThatOnlyKubeletSeesIsRefused(t *testing.T) {
	controller, node, use := start(t, "controller"), start(t, "node"), capability("", oneNode)
	volume := controller.create("unseen", size, use, nil)
	path := node.dir + "/snap/kubelet/plugins/kubernetes.io/csi/csi.torus/1/globalmount"
	_, err := node.NodeStageVolume(background, &csi.NodeStageVolumeRequest{VolumeId: volume.VolumeId, StagingTargetPath: path, VolumeCapability: use})
	refused(t, err, codes.FailedPrecondition, "node.kubeletDir in the chart to "+node.dir+"/snap/kubelet")
}

func TestAClaimIsAdjustedOrRefusedIfItCouldNeverBeMounted(t *testing.T) {
	controller, node := start(t, "controller"), start(t, "node")
	for _, kind := range []string{"ext4", "xfs"} {
		node.mount(controller.create("tiny-"+kind, 4096, capability(kind, oneNode), nil), capability(kind, oneNode))
	}
	_, err := controller.createIn(map[string]string{"replication": "4"}, "many", size, capability("", oneNode))
	refused(t, err, codes.FailedPrecondition, "fewer copies")

	raw := controller.create("raw", size, capability("raw", oneNode), nil)
	node.mount(raw, capability("raw", oneNode))
	expect(t, node.statistics(raw, "/var/lib/kubelet/plugins/kubernetes.io/csi/volumeDevices/raw/dev/1").Usage[0].Total, size)
}

func TestReadersSeeWhatWasWrittenLast(t *testing.T) {
	controller, node := start(t, "controller"), start(t, "node")
	use, reading := capability("", oneNode), capability("", manyRead)
	volume := controller.create("models", size, use, nil)
	for _, version := range []string{"one", "two", "three"} {
		path, unmount := node.mount(volume, use)
		sh(t, "echo "+version+" >"+path+"/version")
		unmount()
		for range 2 {
			path, unmount = node.mount(volume, reading)
			expect(t, sh(t, "cat "+path+"/version"), version)
			unmount()
		}
	}
	expect(t, sh(t, "torusctl --json volume info models | jq '.snapshots | length'"), "1")
}

func TestAnExt4WithAnErrorIsRepaired(t *testing.T) {
	controller, node, use := start(t, "controller"), start(t, "node"), capability("ext4", oneNode)
	volume := controller.create("faulty", size, use, nil)
	path, unmount := node.mount(volume, use)
	state := "dumpe2fs -h $(findmnt -no SOURCE " + path + ") 2>/dev/null | sed -n 's/Filesystem state: *//p'"
	sh(t, "echo kept >"+path+"/file; sync -f "+path+"; echo test >/sys/fs/ext4/$(basename $(findmnt -no SOURCE "+path+"))/trigger_fs_error")
	until(t, "the error is recorded", func() bool { return sh(t, state) == "clean with errors" })
	// Like a container that sees kubelet's folder, it has a copy of the mounts.
	other := exec.Command("unshare", "--mount", "--propagation", "private", "sleep", "200")
	must(0, other.Start())
	defer other.Process.Kill()
	until(t, "it has started", func() bool { return sh(t, fmt.Sprintf("cat /proc/%d/comm", other.Process.Pid)) == "sleep" })
	if *attach == "fuse" {
		// It would keep the mount of nbdfuse too.
		other.Process.Kill()
	}
	unmount()
	node.mount(volume, use)
	expect(t, sh(t, "cat "+path+"/file; "+state), "kept\nclean")
}

func TestAShutdownKeepsWhatWasNotSyncedAndFreesTheVolume(t *testing.T) {
	controller, node, use := start(t, "controller"), start(t, "node"), capability("", oneNode)
	volume := controller.create("rebooted", size, use, nil)
	path, unmount := node.mount(volume, use)
	node.kill()
	sh(t, "echo unsynced >"+path+"/file; cd "+node.dir+"/notes/*; : >shutdown; timeout 60 flock --shared lock true")
	expect(t, inUseBy(t, "rebooted"), "null")
	sh(t, "! echo late >>"+path+"/file")
	node.run()
	unmount()
	node.mount(volume, use)
	expect(t, sh(t, "cat "+path+"/file"), "unsynced")
}

func TestADriverThatTakesItsDisksAlongEndsItsUnmountsAndKeepsTheRest(t *testing.T) {
	needs(t, "nbd")
	controller, node, other, use := start(t, "controller"), start(t, "node"), start(t, "node"), capability("", oneNode)
	node.kill()
	node.wrapper = []string{"unshare", "--pid", "--fork", "--kill-child"}
	node.run()
	kept, slow := controller.create("kept", size, use, nil), controller.create("slow", size, use, nil)
	keptPath, _ := node.mount(kept, use)
	slowPath, _ := node.mount(slow, use)
	sh(t, "torusctl volume set slow --bandwidth 2MiB; head -c 10M /dev/urandom >"+slowPath+"/unsynced")
	node.unpublish(slow, slowPath)
	go node.NodeUnstageVolume(background, &csi.NodeUnstageVolumeRequest{VolumeId: slow.VolumeId, StagingTargetPath: node.staging(slow)})
	until(t, "it unmounts", func() bool { return sh(t, "pgrep -x umount || true") != "" })
	sh(t, fmt.Sprintf("pkill -P %d", node.process.Process.Pid))
	must(0, node.process.Wait())
	refused(t, other.stage(kept, use), codes.FailedPrecondition, "whose driver is being replaced")
	node.run()
	sh(t, "echo more >"+keptPath+"/file; sync "+keptPath+"/file")
	until(t, "it is no longer kept", func() bool { return !strings.Contains(sh(t, "torusctl volume info kept"), "kept-for") })
}

func TestAClassExemptsItsClaimsFromTheDefaults(t *testing.T) {
	controller, use := start(t, "controller"), capability("", oneNode)
	sh(t, "torusctl backup default --label namespace=lab --snapshots yearly:2")
	class := map[string]string{"csi.storage.k8s.io/pvc/namespace": "lab", "backups": "off"}
	covered := must(controller.createIn(class, "covered", size, use))
	class["snapshots"] = "off"
	exempt := must(controller.createIn(class, "exempt", size, use))
	// This returns when the default has been applied to all volumes.
	sh(t, "torusctl backup default --label namespace=lab --snapshots yearly:3")
	expect(t, sh(t, "torusctl backup status covered | grep -c 'yearly:3 (default)'"), "1")
	expect(t, sh(t, "torusctl backup status exempt | grep -c 'yearly:3 (default)' || true"), "0")
	sh(t, "torusctl backup default --label namespace=lab --snapshots off")
	controller.delete(covered)
	controller.delete(exempt)
}

func TestAFollowerThatLagsAcceptsTheSchedulesOfANewClaim(t *testing.T) {
	follower := sh(t, `torusctl --json member list | jq -r 'first(.members[] | select(.role != "leader")).address'`)
	t.Setenv("TORUS_CLUSTER", follower)
	controller, use := start(t, "controller"), capability("", oneNode)
	// After its first change, the controller calls the leader for everything but schedules.
	controller.create("before-lag", size, use, nil)
	holdBack(t, follower)
	must(controller.createIn(map[string]string{"snapshots": "yearly:4"}, "during-lag", size, use))
	expect(t, sh(t, "torusctl backup status during-lag | grep -c yearly:4"), "1")
}

func TestOnlyControllersGiveSchedulesToClaims(t *testing.T) {
	impostor := start(t, "controller")
	impostor.kill()
	impostor.arguments[len(impostor.arguments)-1] = *credentials + "/node.pem"
	impostor.run()
	_, err := impostor.createIn(map[string]string{"snapshots": "daily:1"}, "scheduled", size, capability("", oneNode))
	refused(t, err, codes.FailedPrecondition, "kubernetes-node may not do this")
}

func TestAnEncryptedClaimIsBackedUpAndBecomesAClaimAgain(t *testing.T) {
	controller, node, use := start(t, "controller"), start(t, "node"), capability("xfs", onePod)
	claim := "db-of-an-operator-whose-claims-have-longer-names-than-fit-into-one-label-0"
	class := map[string]string{"encrypted": "true", "backups": "yearly:3", "at": "02:30 Europe/Berlin",
		"csi.storage.k8s.io/pvc/name": claim, "csi.storage.k8s.io/pvc/namespace": "shop"}
	_, err := controller.createIn(class, "sealed", size, use)
	refused(t, err, codes.FailedPrecondition, "torusctl backup store add")
	sh(t, "mkdir "+node.dir+"/store; torusctl backup store add file://"+node.dir+"/store")
	_, err = controller.createIn(class, "sealed", size, use)
	refused(t, err, codes.InvalidArgument, "provisioner-secret-name")
	controller.secrets = map[string]string{"key": "secret\n"}
	volume := must(controller.createIn(class, "sealed", size, use))
	expect(t, sh(t, "torusctl backup status sealed | grep -o 'yearly.*'"), "yearly:3 at 02:30 Europe/Berlin")
	refused(t, node.stage(volume, use), codes.FailedPrecondition, "nodeStageSecretRef")
	node.secrets = map[string]string{"key": "other"}
	refused(t, node.stage(volume, use), codes.FailedPrecondition, "key is wrong")
	node.secrets = map[string]string{"key": "secret"}
	path, unmount := node.mount(volume, use)
	sh(t, "echo precious >"+path+"/file; sync -f "+path+"; torusctl backup create sealed")
	unmount()
	expect(t, sh(t, "ls "+node.dir+"/notes"), "")
	controller.delete(volume)

	sh(t, "torusctl backup restore sealed --wait")
	sh(t, "torusctl volume set sealed --label csi-type=raw")
	sh(t, "(torusctl kubernetes claims --key-secret keys 2>&1 || true) | grep 'use block, ext4 or xfs'")
	sh(t, "torusctl volume set sealed --label csi-type=xfs")
	list := sh(t, "torusctl kubernetes claims --key-secret keys")
	expect(t, sh(t, "torusctl kubernetes claims --key-secret keys"), list)
	must(0, os.WriteFile(node.dir+"/list", []byte(list), 0o600))
	expect(t, sh(t, "jq -c '.items[2] | [.metadata.namespace, .metadata.name, .spec.accessModes[0]]' "+node.dir+"/list"), `["shop","`+claim+`","ReadWriteOncePod"]`)
	var again csi.Volume
	must(0, json.Unmarshal([]byte(sh(t, "jq '.items[1].spec.csi | {volume_id: .volumeHandle, volume_context: .volumeAttributes}' "+node.dir+"/list")), &again))
	t.Cleanup(func() { controller.delete(&again) })
	must(controller.ControllerExpandVolume(background, &csi.ControllerExpandVolumeRequest{VolumeId: again.VolumeId, CapacityRange: &csi.CapacityRange{RequiredBytes: 2 * size}}))
	path, _ = node.mount(&again, use)
	expect(t, sh(t, "cat "+path+"/file"), "precious")
	controller.snapshot("later", &again)
}

func TestAClaimWithOneCopyFollowsItsPodUnlessItsClassSaysOtherwise(t *testing.T) {
	controller, use := start(t, "controller"), capability("", oneNode)
	must(controller.createIn(map[string]string{"replication": "1"}, "single", size, use))
	must(controller.createIn(map[string]string{"replication": "1", "home": "none"}, "spread", size, use))
	expect(t, sh(t, `torusctl --json volume info single | grep -c '"home": "follow"'`), "1")
	expect(t, sh(t, `torusctl --json volume info spread | grep -c '"home": "none"'`), "1")
}
