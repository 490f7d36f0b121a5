package semelhttp

import (
	"errors"
	"fmt"
	"net/http"
	"slices"
)

// everyRoute is the pattern of middleware that wraps only handlers with steps.
const everyRoute = "/"

// WithSteps names the routes whose handlers have each effect in a step, by patterns of [http.ServeMux] such as
// "POST /checkout". Code outside steps may run again there; see [semel.RunSteps].
//
// Such a route requires a key, and [Options.Principal] unless it is shared, has a preset or is [WithAnonymous]. Its
// default for [WithUpgrade] is "done". The gin and echo adapters have a WithSteps that needs no pattern.
func WithSteps(pattern string, more ...string) Option {
	return func(e *engine) { e.stepPatterns = append(append(e.stepPatterns, pattern), more...) }
}

// WithAnonymous says that a route with steps has no users. A response is replayed only to the same credentials.
func WithAnonymous() Option { return func(e *engine) { e.settings.Anonymous = true } }

// stepRoute is the handler of every pattern in stepRoutes, which unlike a redirect shows an exact match.
type stepRoute struct{ *engine }

func (stepRoute) ServeHTTP(http.ResponseWriter, *http.Request) {}

// setUpSteps gives the routes with steps an engine of their own, unless all have steps. It comes before validation.
func (e *engine) setUpSteps() (err error) {
	if len(e.stepPatterns) == 0 {
		return nil
	}
	recovery := e.client.Recovery()
	if slices.Contains(e.stepPatterns, everyRoute) {
		if e.settings.Steps = true; recovery.OnFailure != "" {
			return errors.New("Recovery.OnFailure does not apply with steps, because each step has its own; remove it")
		}
		return nil
	}
	own, settings := *e, *e.settings
	own.settings, settings.Steps = &settings, true
	if settings.Key == "optional" {
		settings.Key = ""
	}
	if recovery.OnFailure != "" {
		recovery.OnFailure, recovery.ResendFor = "", 0
		if own.client, err = e.client.WithRecovery(recovery); err != nil {
			return err
		}
	}
	defer func() {
		if cause := recover(); cause != nil {
			err = fmt.Errorf(`WithSteps: expected patterns such as "POST /checkout": %v`, cause)
		}
	}()
	e.stepRoutes = http.NewServeMux()
	for _, pattern := range slices.Compact(slices.Sorted(slices.Values(e.stepPatterns))) {
		e.stepRoutes.Handle(pattern, stepRoute{&own})
	}
	return validate(own.settings)
}

// at returns the engine of a request's route.
func (e *engine) at(r *http.Request) *engine {
	if e.stepRoutes != nil {
		handler, _ := e.stepRoutes.Handler(r)
		if route, ok := handler.(stepRoute); ok {
			return route.engine
		}
	}
	return e
}
