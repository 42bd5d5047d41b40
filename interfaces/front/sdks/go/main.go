// A driver for one client library, as driver.py describes it. Usage: go-driver CLIENT URL.
package main

import (
	"bufio"
	"context"
	"fmt"
	"os"
	"strings"
)

// A client runs a verb and returns its results. It panics with the library's error.
type client func(verb string, args []string) []string

var ctx = context.Background()

var clients = map[string]func(url string) client{
	"aws1":                 aws1,
	"aws2":                 aws2,
	"aws2-transfermanager": aws2TransferManager,
	"go-redis":             goRedis,
	"rueidis":              rueidisClient,
}

func check(err error) {
	if err != nil {
		panic(err)
	}
}

func must[T any](value T, err error) T {
	check(err)
	return value
}

func results(values ...any) (words []string) {
	for _, value := range values {
		words = append(words, fmt.Sprint(value))
	}
	return words
}

func answer(call client, words []string) (reply []string) {
	defer func() {
		if err := recover(); err != nil {
			reply = []string{"error", strings.Join(strings.Fields(fmt.Sprint(err)), " ")}
		}
	}()
	return append([]string{"ok"}, call(words[0], words[1:])...)
}

func main() {
	call := clients[os.Args[1]](os.Args[2])
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		fmt.Println(strings.Join(answer(call, strings.Split(lines.Text(), "\t")), "\t"))
	}
}
