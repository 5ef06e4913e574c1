// Answers a number with that number once a ticker has fired, if the heap still holds all earlier ones.
package main

import (
	"bufio"
	"fmt"
	"net"
	"runtime"
	"strconv"
	"time"
)

func main() {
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
