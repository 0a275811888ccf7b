package main

import (
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/urfave/cli/v2"

	"kvca/cmd/kvca/node/config"
)

func manCommand() *cli.Command {
	return &cli.Command{
		Name:        "man",
		Usage:       "print the manual page",
		Description: examples("kvca man | man -l -"),
		Action: func(c *cli.Context) error {
			_, err := io.WriteString(c.App.Writer, renderManPage(c.App))
			return err
		},
	}
}

// renderManPage is the manual page of section 1, in the macros of man(7).
func renderManPage(app *cli.App) string {
	p := new(manPage)
	fmt.Fprintf(p, ".TH KVCA 1 \"\" \"kvca %s\" \"User Commands\"\n", roff(buildInfo().Version))
	p.section("NAME", "kvca - "+app.Usage)
	p.section("SYNOPSIS", ".B kvca\n.I COMMAND\n[\\fIOPTION\\fR]... [\\fIARGUMENT\\fR]...")
	p.section("DESCRIPTION", roff("An LLM gateway. It sends each request to the inference server that most likely still holds the KV cache of its prompt. "+
		"Clients use it as they use OpenAI's or Anthropic's API; kvca serve runs a node, the other commands are tools around it."))
	p.section("COMMANDS", "")
	for _, command := range app.Commands {
		p.command("kvca ", command)
	}
	p.section("OPTIONS OF KVCA SERVE", roff("Each is also a variable, KVCA_NAME, and a key in the --config file, with _ for -. A flag overrides the variable, which overrides the file."))
	for _, group := range config.Groups() {
		fmt.Fprintf(p, ".SS %s\n", roff(group.Title))
		for _, o := range group.Options {
			p.flag(o.Flag())
		}
	}
	p.section("SIGNALS", "")
	p.item("SIGTERM, SIGINT", "stop the node: requests in flight have --drain-timeout to finish; a second signal stops it at once")
	p.item("SIGHUP", "reload settings, keys and certificates, and reopen the access log")
	p.section("EXIT STATUS", roff("0 for success, 1 for any error."))
	p.section("FILES", "")
	p.item("/etc/kvca/kvca.yaml", "settings of the service; kvca config check FILE says what is wrong with it")
	p.item("/usr/share/doc/kvca", "the manual, if installed from the Debian package")
	return p.String()
}

// manPage is a manual page being written.
type manPage struct{ strings.Builder }

func (p *manPage) section(title, text string) {
	fmt.Fprintf(p, ".SH %s\n", title)
	if text != "" {
		p.WriteString(text + "\n")
	}
}

// item is a term with its explanation.
func (p *manPage) item(term, text string) {
	fmt.Fprintf(p, ".TP\n.B %s\n%s\n", roff(term), roff(text))
}

// command lists a command with its own flags, and its subcommands.
func (p *manPage) command(before string, c *cli.Command) {
	if c.Hidden || c.Name == "help" {
		return
	}
	name := before + c.Name
	if !isOnlyGroup(c) {
		p.item(strings.TrimSpace(name+" "+c.ArgsUsage), c.Usage+".")
		p.description(c.Description)
		own := slices.DeleteFunc(slices.Clone(c.Flags), func(f cli.Flag) bool { return config.IsOption(f) || f.Names()[0] == "help" })
		if len(own) > 0 {
			p.WriteString(".RS\n")
			for _, f := range own {
				p.flag(f)
			}
			p.WriteString(".RE\n")
		}
	}
	for _, sub := range c.Subcommands {
		p.command(name+" ", sub)
	}
}

// isOnlyGroup is false for kvca key, which has subcommands and also works by itself.
func isOnlyGroup(c *cli.Command) bool {
	return len(c.Subcommands) > 0 && !slices.ContainsFunc(c.Flags, func(f cli.Flag) bool { return f.Names()[0] != "help" })
}

// description adds a command's description to its item. Examples keep their own lines.
func (p *manPage) description(text string) {
	for line := range strings.Lines(text) {
		switch trimmed := roff(strings.TrimSpace(line)); {
		case trimmed == "":
			p.WriteString(".sp\n")
		case strings.HasPrefix(line, exampleIndent):
			p.WriteString(".br\n" + trimmed + "\n.br\n")
		default:
			p.WriteString(trimmed + "\n")
		}
	}
}

func (p *manPage) flag(f cli.Flag) {
	form, usage, _ := strings.Cut(f.String(), "\t")
	p.item(strings.TrimSpace(form), strings.TrimSpace(usage))
}

// roff escapes text for troff.
func roff(text string) string {
	text = strings.NewReplacer(`\`, `\e`, "-", `\-`, "'", `\(aq`, "`", `\(ga`, "~", `\(ti`, "^", `\(ha`, "\t", " ").Replace(text)
	if strings.HasPrefix(text, ".") {
		text = `\&` + text
	}
	return text
}
