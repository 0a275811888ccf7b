package main

import (
	"context"
	"fmt"
	"io"
	"testing"
)

func TestSimulatedEngineServesAGatewayAtTheAddressThatItPrints(t *testing.T) {
	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	printed, out := io.Pipe()
	ended := make(chan error, 1)
	go func() {
		defer out.Close()
		ended <- newApp(nil, out, io.Discard).RunContext(ctx, []string{"kvca", "simulate-engine", "--listen", "127.0.0.1:0", "--model", "tiny"})
	}()
	var url string
	if _, err := fmt.Fscanf(printed, "serving tiny at %s\n", &url); err != nil {
		t.Fatal(err)
	}
	if models := run(t, map[string][]string{"backend": {url}}).Pool().Models(); fmt.Sprint(models) != "[tiny]" {
		t.Errorf("the gateway has the models %v", models)
	}
	stop()
	if err := <-ended; err != nil {
		t.Error(err)
	}
}
