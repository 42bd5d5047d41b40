package main

import (
	"cmp"
	"encoding/json"
	"fmt"
	"strconv"
	"strings"

	"github.com/anishathalye/porcupine"
)

type verb string

const (
	read     verb = "read"
	write    verb = "write"
	swap     verb = "swap"
	transfer verb = "transfer"
)

// A call on a register, or a transaction. Every written value is unique, and "" means none.
type call struct {
	via, key        string
	verb            verb
	expected, value string
	items           []item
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
	// For a transaction, its items' values, or the positions of those that failed, with commas.
	value    string
	versions []string
}

// A transaction stays within a group of keys, so each group has its own history.
const groupKeys = 4

type group [groupKeys]string

func keyOf(group string, index int) string { return fmt.Sprint(group, ".", index) }

func (g *group) at(key string) *string { return &g[key[len(key)-1]-'0'] }

// An item of a transaction, as HTTP takes it.
type item struct {
	Op        string      `json:"op"`
	Key       string      `json:"key"`
	Value     string      `json:"value,omitempty"`
	By        int64       `json:"by,omitempty"`
	Min       json.Number `json:"min,omitempty"`
	Max       json.Number `json:"max,omitempty"`
	IfAbsent  bool        `json:"if_absent,omitempty"`
	IfValue   string      `json:"if_value,omitempty"`
	IfVersion string      `json:"if_version,omitempty"`
	// In a swap, the value that the condition stands for.
	expected string
}

func (g group) transact(c call, r result) (bool, group) {
	next, values, failed := g, make([]string, len(c.items)), []string{}
	for i, it := range c.items {
		value := next.at(it.Key)
		holds := c.verb != swap || *value == it.expected
		switch it.Op {
		case "get":
			values[i] = *value
		case "put", "delete":
			*value = it.Value
		case "incr":
			sum := must(strconv.ParseInt(cmp.Or(*value, "0"), 10, 64)) + it.By
			*value, holds = fmt.Sprint(sum), 0 <= sum && sum <= maxNumber
			values[i] = *value
		}
		if !holds {
			failed = append(failed, fmt.Sprint(i))
		}
	}
	due := done
	if len(failed) > 0 {
		due, values, next = mismatch, failed, g
	}
	agrees := c.verb == write || r.value == strings.Join(values, ",")
	return r.outcome == unknown || r.outcome == due && agrees, next
}

// A call in doubt ends after all others, so taking effect last stands for never taking effect.
var registers = porcupine.Model{
	Init: func() any { return group{} },
	Step: func(before, input, output any) (bool, any) {
		state, call, result := before.(group), input.(call), output.(result)
		switch {
		case call.items != nil:
			return state.transact(call, result)
		case call.verb == read:
			return result.value == *state.at(call.key), state
		case call.verb == write || call.expected == *state.at(call.key):
			*state.at(call.key) = call.value
			return result.outcome != mismatch, state
		default:
			return result.outcome != done, state
		}
	},
	DescribeOperation: func(input, output any) string { return fmt.Sprint(input, " -> ", output) },
}
