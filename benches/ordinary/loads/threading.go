// tools/lint sets this tag, with which go-dqlite has no ConfigMultiThread.

//go:build !nosqlite3

package main

import dqlite "github.com/canonical/go-dqlite/v3"

func init() {
	if isMultiThread {
		check(dqlite.ConfigMultiThread())
	}
}
