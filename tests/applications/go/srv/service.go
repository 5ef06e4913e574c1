// Answers a number with that number once a ticker has fired, if the heap still holds all earlier ones.
// It also serves a page over HTTP, for benchmarks.
package main

import (
	"bufio"
	"fmt"
	"net"
	"net/http"
	"runtime"
	"strconv"
	"time"
)

func main() {
	http.HandleFunc("/", func(page http.ResponseWriter, _ *http.Request) { fmt.Fprintln(page, "godwit") })
	go func() { panic(http.ListenAndServe(":8000", nil)) }()
	listener, err := net.Listen("tcp", ":7000")
	if err != nil {
		panic(err)
	}
	ticker, heap := time.NewTicker(5*time.Millisecond), map[int]string{}
	for {
		connection, err := listener.Accept()
		if err != nil {
			panic(err)
		}
		for lines := bufio.NewScanner(connection); lines.Scan(); {
			<-ticker.C
			heap[len(heap)+1] = lines.Text()
			runtime.GC()
			intact := 0
			for number, text := range heap {
				if text == strconv.Itoa(number) {
					intact++
				}
			}
			fmt.Fprintln(connection, intact)
		}
		connection.Close()
	}
}
