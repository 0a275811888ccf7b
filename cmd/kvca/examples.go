package main

import "strings"

// exampleIndent sets a command line off from the text of a command's description.
const exampleIndent = "   "

// examples returns the start of a command's description: a heading and these command lines.
func examples(lines ...string) string {
	heading := "Examples:"
	if len(lines) == 1 {
		heading = "Example:"
	}
	return heading + "\n" + exampleIndent + strings.Join(lines, "\n"+exampleIndent)
}
