// Runs one action of test_package_features.py in Go. Arguments: ACTION FEATURE KEY [EDITION].
package main

import (
	"context"
	"errors"
	"fmt"
	"licraft"
	"os"
	"time"
)

var lossReason = (*licraft.Seat).Ensure

func main() {
	err := run(os.Args[1], os.Args[2], os.Args[3])
	for name, sentinel := range map[string]error{
		"noseats": licraft.ErrNoSeats, "notlicensed": licraft.ErrNotLicensed,
		"invalid": licraft.ErrInvalid, "lost": licraft.ErrLost,
	} {
		if errors.Is(fmt.Errorf("wrapped: %w", err), sentinel) {
			fmt.Println("refused", name)
		}
	}
	fmt.Fprintln(os.Stderr, err)
}

func run(action, feature, key string) error {
	with := &licraft.Options{}
	if len(os.Args) > 4 {
		with.LicenseOptions = map[string]string{"edition": os.Args[4]}
	}
	switch action {
	case "take":
		left, err := licraft.TakeOffline(feature, key, 2*time.Hour, with)
		if err == nil {
			fmt.Println("taken", left.Milliseconds())
		}
		return err
	case "activate":
		err := licraft.Activate(feature, key, os.Getenv("PASTED"), os.Getenv("SERVICE"), nil)
		if err == nil {
			fmt.Println("activated")
		}
		return err
	case "deactivate":
		err := licraft.Deactivate(feature, nil)
		if err == nil {
			fmt.Println("deactivated")
		}
		return err
	case "return":
		err := licraft.ReturnOffline(feature, nil)
		if err == nil {
			fmt.Println("returned")
		}
		return err
	}
	seat, err := licraft.Checkout(context.Background(), feature, key, with)
	if err != nil {
		return err
	}
	defer seat.Close()
	fmt.Println("granted", seat.Text("option.edition", ""))
	if action == "lose" {
		<-seat.Context().Done()
		return lossReason(seat)
	}
	fmt.Scanln()
	return nil
}
