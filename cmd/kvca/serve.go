package main

import (
	"cmp"
	"context"
	"io"
	"log/slog"
	"os"

	"kvca/cmd/kvca/node"
	"kvca/cmd/kvca/node/config"
	"kvca/internal/logbuffer"

	"github.com/urfave/cli/v2"
)

func serveCommand() *cli.Command {
	flags, given := config.Flags()
	return &cli.Command{
		Name:  "serve",
		Usage: "run a gateway node",
		Description: "In front of two engines:\n" +
			exampleIndent + "kvca serve --backend http://10.0.0.11:8000 --backend http://10.0.0.12:8000\n\n" +
			"Without GPUs, on two simulated engines with the model sim:\n" +
			exampleIndent + "kvca serve --simulate 2\n\n" +
			"Clients then use http://127.0.0.1:8080/v1, and the dashboard is at http://127.0.0.1:8081/.\n\n" +
			"A flag overrides its variable, which overrides the --config file, which overrides the default.\n" +
			"In variables, elements of a list are separated by commas. Keys of the file are the flags' names with _ for -.",
		Flags:              append([]cli.Flag{configFlag()}, flags...),
		CustomHelpTemplate: config.GroupedHelp(configFlag()),
		Action: func(c *cli.Context) error {
			return serve(c.Context, config.Sources{Version: buildInfo().Version, Flags: given, Env: os.LookupEnv, File: configFile(c)}, c.App.ErrWriter)
		},
	}
}

func configFlag() cli.Flag {
	return &cli.StringFlag{Name: "config", Usage: "read settings from `FILE`, in YAML [$KVCA_CONFIG]"}
}

func configFile(c *cli.Context) string {
	if c.IsSet("config") {
		return c.String("config")
	}
	return os.Getenv("KVCA_CONFIG")
}

// serve runs a node until ctx ends or a signal comes.
func serve(ctx context.Context, src config.Sources, logs io.Writer) error {
	s, err := config.Load(src)
	if err != nil {
		return err
	}
	if err := s.CheckUnknownVariables(os.Environ()); err != nil {
		return err
	}
	level := new(slog.LevelVar)
	level.Set(s.LogLevel)
	output := logbuffer.New(logs, logBufferBytes)
	defer output.Close(logFlushTimeout)
	log := config.NewLogger(output, s.LogFormat, level)
	logGaps(output, log)
	ctx, stop := untilSignal(ctx, log)
	defer stop()
	for _, w := range s.Warnings {
		log.Warn(w)
	}
	if s.HashKey == nil && !config.IsLoopback(s.Listen) {
		log.Info("the hash key is derived from the cluster's name: clients that know it can find out which prompts others send; set --hash-key-file")
	}
	// A node without gossip logs this itself, with its admin address.
	if s.HasNoBackends() && s.LearnsBackends() && s.Cluster.Gossip != "" && len(s.Cluster.Join) == 0 {
		log.Warn("no backends, and no peer to learn them from: give --backend, --discover or --join, or add some by POST /backends of the admin API")
	}
	s.FindDefaultStateDir(src.Env)
	node.SetProcessLimits(log, s)
	n, err := node.New(s, log)
	if err != nil {
		_, all := config.Check(src) // a node stops at its first error, but the check finds all
		return cmp.Or(all, err)
	}
	n.ReportLossesOf(output)
	n.EnableReload(src, level)
	return n.Run(ctx)
}
