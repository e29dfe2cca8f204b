// Command kfake runs one in-memory broker of franz-go's kfake until it is killed.
package main

import (
	"flag"
	"log"

	"github.com/twmb/franz-go/pkg/kfake"
)

func main() {
	port := flag.Int("port", 9092, "port on 127.0.0.1")
	flag.Parse()
	if _, err := kfake.NewCluster(kfake.Ports(*port)); err != nil {
		log.Fatal(err)
	}
	select {}
}
