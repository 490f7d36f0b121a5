package test

import (
	"errors"
	"net/http"
	"path"
)

// RoundTripper adapts a function to [http.RoundTripper].
type RoundTripper func(*http.Request) (*http.Response, error)

// RoundTrip calls the function.
func (f RoundTripper) RoundTrip(r *http.Request) (*http.Response, error) { return f(r) }

// Intercept returns a Config.WrapTransport that hands each call of one verb, such as "claim", to a function.
func Intercept(
	verb string, intercept func(*http.Request, http.RoundTripper) (*http.Response, error),
) func(http.RoundTripper) http.RoundTripper {
	return func(next http.RoundTripper) http.RoundTripper {
		return RoundTripper(func(r *http.Request) (*http.Response, error) {
			if path.Base(r.URL.Path) == verb {
				return intercept(r, next)
			}
			return next.RoundTrip(r)
		})
	}
}

// Drop returns a Config.WrapTransport that loses every call of one verb.
func Drop(verb string) func(http.RoundTripper) http.RoundTripper {
	return Intercept(verb, func(*http.Request, http.RoundTripper) (*http.Response, error) {
		return nil, errors.New("connection reset")
	})
}
