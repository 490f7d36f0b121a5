// Command httpapp exposes the adapters to the suite in conformance/http.
package main

import (
	"net/http"

	"github.com/gin-gonic/gin"
	"github.com/labstack/echo/v4"
	"github.com/labstack/echo/v4/middleware"
	echo5 "github.com/labstack/echo/v5"
	middleware5 "github.com/labstack/echo/v5/middleware"
	semel "github.com/semel-db/semel/clients/go"
	"github.com/semel-db/semel/clients/go/internal/httpsuite"
	"github.com/semel-db/semel/clients/go/semelecho"
	"github.com/semel-db/semel/clients/go/semelecho5"
	"github.com/semel-db/semel/clients/go/semelgin"
	"github.com/semel-db/semel/clients/go/semelhttp"
)

var handler = http.HandlerFunc(httpsuite.Handle)

func main() {
	gin.SetMode(gin.ReleaseMode)
	httpsuite.Serve(map[string]httpsuite.Entry{"gin": withGin, "echo": withEcho, "echo5": withEcho5})
}

func withGin(client *semel.Client, options semelhttp.Options, more ...semelhttp.Option) (http.Handler, error) {
	once, err := semelgin.New(client, nil, options, more...)
	if err != nil {
		return nil, err
	}
	router := gin.New()
	router.Use(gin.Recovery(), semelgin.Record)
	router.Any("/*path", once(gin.WrapH(handler)))
	return router, nil
}

func withEcho(client *semel.Client, options semelhttp.Options, more ...semelhttp.Option) (http.Handler, error) {
	once, err := semelecho.New(client, nil, options, more...)
	if err != nil {
		return nil, err
	}
	router := echo.New()
	router.Use(middleware.Recover(), semelecho.Record)
	router.Any("/*", once(echo.WrapHandler(handler)))
	router.Add("QUERY", "/*", once(echo.WrapHandler(handler)))
	return router, nil
}

func withEcho5(client *semel.Client, options semelhttp.Options, more ...semelhttp.Option) (http.Handler, error) {
	once, err := semelecho5.New(client, nil, options, more...)
	if err != nil {
		return nil, err
	}
	router := echo5.New()
	router.Use(middleware5.Recover(), semelecho5.Record)
	router.Any("/*", once(echo5.WrapHandler(handler)))
	return router, nil
}
