// holder.py in Go.
package main

import (
	"context"
	"fmt"
	"licraft"
	"os"
	"strings"
	"time"
)

func main() {
	features := strings.Split(os.Args[1], "/")
	feature, key := features[0], os.Args[2]
	if key == "any" {
		key = licraft.TrustAnyServer
	}
	wait, _ := time.ParseDuration(os.Args[3] + "s")
	settings := map[string]string{"app": "Zeichnung \u00e4\u20ac"}
	if license, ok := os.LookupEnv("HOLDER_LICENSE"); ok {
		settings["license"] = license
	}
	fmt.Println("machine", licraft.MachineID())
	seat, err := licraft.Checkout(context.Background(), feature, key, &licraft.Options{
		Count: 2, Wait: wait, Version: "1.5",
		Alternatives: features[1:],
		Settings:     settings,
		OnQueued:     func(place int) { fmt.Println("queued", place) },
		OnResumed:    func() { fmt.Println("resumed") },
		OnAsked:      func(text string) { fmt.Println("asked", text) },
		OnCAExpiring: func(text string) { fmt.Println("ca expiring", text) },
		OnWarning: func(left time.Duration) {
			fmt.Println("warning", left.Milliseconds())
			if strings.HasPrefix(feature, "dialog") {
				select {}
			}
		},
	})
	if err != nil {
		fmt.Println("refused", err.(*licraft.Error).Code, err)
		os.Exit(2)
	}
	defer seat.Close()
	fmt.Println("granted", seat.Text("id", ""), seat.Text("options", ""))
	fmt.Println("feature", seat.Feature())
	fmt.Println("model", seat.LicenseModel())
	if paid, ok := seat.Paid(""); ok {
		fmt.Println("paid", paid.Count, paid.Feature)
	}
	seat.Idle(false)
	for ; seat.Valid(); time.Sleep(100 * time.Millisecond) {
		if _, err := os.Stat(os.Args[4]); err == nil {
			return
		}
		fmt.Println("working", seat.Server(), seat.Remaining().Milliseconds())
	}
	<-seat.Context().Done()
	fmt.Println("lost", seat.Ensure().(*licraft.Error).Code, seat.Ensure())
	os.Exit(3)
}
