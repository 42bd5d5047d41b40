package main

import (
	"fmt"

	"github.com/anishathalye/porcupine"
)

type verb string

const (
	read  verb = "read"
	write verb = "write"
	swap  verb = "swap"
)

// A call on a register. Every written value is unique, and "" means that there is none.
type call struct {
	via, key        string
	verb            verb
	expected, value string
}

type outcome string

const (
	done     outcome = "done"
	mismatch outcome = "mismatch"
	// The call had no effect, and never will.
	refused outcome = "refused"
	// The call may take effect at any later time, or never.
	unknown outcome = "unknown"
)

type result struct {
	outcome outcome
	value   string
}

// A call in doubt ends after all others, so taking effect last stands for never taking effect.
var register = porcupine.Model{
	Init: func() any { return "" },
	Step: func(state, input, output any) (bool, any) {
		call, result := input.(call), output.(result)
		switch {
		case call.verb == read:
			return result.value == state, state
		case call.verb == write || call.expected == state:
			return result.outcome != mismatch, call.value
		default:
			return result.outcome != done, state
		}
	},
	DescribeOperation: func(input, output any) string { return fmt.Sprint(input, " -> ", output) },
}
