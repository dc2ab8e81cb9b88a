// The suite csi-sanity of the Kubernetes project.
package driver

import (
	"flag"
	"testing"

	"github.com/kubernetes-csi/csi-test/v5/pkg/sanity"
)

var accessType = flag.String("access-type", "mount", "of the volumes of csi-sanity: mount or block")

func TestSanity(t *testing.T) {
	controller, node := start(t, "controller"), start(t, "node")
	config := sanity.NewTestConfig()
	config.ControllerAddress, config.Address = controller.socket(), node.socket()
	config.TargetPath, config.StagingPath = node.dir+"/target", node.dir+"/staging"
	config.TestVolumeSize, config.TestVolumeExpandSize, config.TestVolumeAccessType = size, 2*size, *accessType
	config.IdempotentCount = 3
	sanity.Test(t, config)
}
