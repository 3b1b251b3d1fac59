package main

import (
	"math/rand"
	"slices"
	"sync"
	"time"
)

const (
	workers      = 2
	pollInterval = 100 * time.Millisecond
)

type load struct {
	count      int // transactions of each worker
	writeEvery int // one in so many writes; none if 0
	models     int // how many of them the workers use; all are polled
}

type result struct {
	Seconds   float64   `json:"seconds"`
	Latencies []float64 `json:"latencies"`
	Writes    int       `json:"writes"`
	Retries   int       `json:"retries"`
}

func (l load) run(models []*model, seeds *rand.Rand) (total result) {
	defer startPolling(models)()
	began, results := time.Now(), make(chan result)
	for range workers {
		r := rand.New(rand.NewSource(seeds.Int63()))
		go func() { results <- l.work(models, r) }()
	}
	for range workers {
		part := <-results
		total.Latencies = slices.Concat(total.Latencies, part.Latencies)
		total.Writes += part.Writes
		total.Retries += part.Retries
	}
	total.Seconds = time.Since(began).Seconds()
	return total
}

func (l load) work(models []*model, r *rand.Rand) (done result) {
	offset := r.Intn(max(1, l.writeEvery)) // so that the workers do not all write at once
	for i := range l.count {
		began, writes := time.Now(), l.writeEvery > 0 && i%l.writeEvery == offset
		done.Retries += models[r.Intn(l.models)].visit(r.Intn(usedKinds), 1+r.Intn(entities), writes)
		done.Latencies = append(done.Latencies, time.Since(began).Seconds())
		if writes {
			done.Writes++
		}
	}
	return done
}

func startPolling(models []*model) (stop func()) {
	var pollers sync.WaitGroup
	over := make(chan struct{})
	for i, m := range models {
		pollers.Add(1)
		go func() {
			defer pollers.Done()
			for pause := pollInterval * time.Duration(i) / modelCount; ; pause = pollInterval {
				select {
				case <-over:
					return
				case <-time.After(pause):
					m.poll()
				}
			}
		}()
	}
	return func() {
		close(over)
		pollers.Wait()
	}
}
