// sshd ADDRESS PUBLIC-KEY: runs the commands with which the storage tests look at a node and stop its kubelet.
// Unlike OpenSSH, it needs no user and no file of the host, and passes on its own environment.
package main

import (
	"log"
	"os"
	"os/exec"

	"github.com/gliderlabs/ssh"
)

func run(session ssh.Session) {
	command := exec.Command("bash", "-c", session.RawCommand())
	command.Stdout, command.Stderr = session, session.Stderr()
	if err := command.Run(); command.ProcessState == nil {
		log.Fatal(err)
	}
	_ = session.Exit(command.ProcessState.ExitCode())
}

func main() {
	allowed, _, _, _, err := ssh.ParseAuthorizedKey([]byte(os.Args[2]))
	if err != nil {
		log.Fatal(err)
	}
	isAllowed := func(_ ssh.Context, key ssh.PublicKey) bool { return ssh.KeysEqual(key, allowed) }
	log.Fatal(ssh.ListenAndServe(os.Args[1], run, ssh.PublicKeyAuth(isAllowed)))
}
