// The suite csi-sanity of the Kubernetes project.
package driver

import (
	"context"
	"flag"
	"net"
	"testing"
	"time"

	"github.com/kubernetes-csi/csi-test/v5/pkg/sanity"
	"google.golang.org/grpc"
	transport "google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"
)

var accessType = flag.String("access-type", "mount", "of the volumes of csi-sanity: mount or block")

// The suite waits for a change of a new connection's state, and times out if it is ready already (utils.Connect of csi-test 5.4).
type slowHandshake struct {
	transport.TransportCredentials
}

func (s slowHandshake) ClientHandshake(ctx context.Context, name string, conn net.Conn) (net.Conn, transport.AuthInfo, error) {
	time.Sleep(time.Second)
	return s.TransportCredentials.ClientHandshake(ctx, name, conn)
}

func TestSanity(t *testing.T) {
	controller, node := start(t, "controller"), start(t, "node")
	config := sanity.NewTestConfig()
	config.ControllerAddress, config.Address = controller.socket(), node.socket()
	config.TargetPath, config.StagingPath = node.dir+"/target", node.dir+"/staging"
	config.TestVolumeSize, config.TestVolumeExpandSize, config.TestVolumeAccessType = size, 2*size, *accessType
	config.IdempotentCount = 3
	config.TestVolumeMutableParameters = map[string]string{"iops": "5000"}
	slow := grpc.WithTransportCredentials(slowHandshake{insecure.NewCredentials()})
	config.DialOptions, config.ControllerDialOptions = append(config.DialOptions, slow), append(config.ControllerDialOptions, slow)
	sanity.Test(t, config)
}
