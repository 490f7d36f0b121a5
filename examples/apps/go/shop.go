package main

import (
	"errors"
	"fmt"
	"net/http"

	"github.com/gin-contrib/gzip"
	"github.com/gin-gonic/gin"
	semel "github.com/semel-db/semel/clients/go"
	"github.com/semel-db/semel/clients/go/semelgin"
	"github.com/semel-db/semel/clients/go/semelgorm"
	"github.com/semel-db/semel/clients/go/semelsql"
	"gorm.io/gorm"
)

const bodyBytesMax = 64 << 10

type Shop struct {
	client   *semel.Client
	db       *gorm.DB
	receipts *semelsql.Receipts
	checkout *semel.Durable[Checkout, Purchase]
}

func newShop(client *semel.Client, db *gorm.DB) (*Shop, error) {
	receipts, err := semelgorm.New(client, db)
	if err != nil {
		return nil, err
	}
	shop := &Shop{client: client, db: db, receipts: receipts}
	shop.checkout, err = semel.NewDurable(client, "checkout", shop.checkOut)
	return shop, err
}

func (s *Shop) router() http.Handler {
	gin.SetMode(gin.ReleaseMode)
	router := gin.Default()
	router.Use(gzip.Gzip(gzip.DefaultCompression), renderErrors, semelgin.Record) // Record answers Semel's errors first.
	router.POST("/users", handle(s.register))
	router.POST("/session", handle(s.logIn))
	router.DELETE("/session", handle(s.logOut))
	router.POST("/orders", handle(s.authenticate), handle(s.createOrder))
	return http.MaxBytesHandler(router, bodyBytesMax)
}

func principal(c *gin.Context) string { return fmt.Sprint(c.MustGet("user")) }

// statusError is an error that the customer may see.
type statusError struct {
	status  int
	message string
}

func (e statusError) Error() string { return e.message }

// handle passes a handler's error to renderErrors.
func handle(handler func(*gin.Context) error) gin.HandlerFunc {
	return func(c *gin.Context) {
		if err := handler(c); err != nil {
			_ = c.Error(err)
			c.Abort()
		}
	}
}

func renderErrors(c *gin.Context) {
	c.Next()
	if err := c.Errors.Last(); err != nil && !c.Writer.Written() {
		public := statusError{http.StatusInternalServerError, "internal error"}
		errors.As(err, &public)
		c.JSON(public.status, gin.H{"error": public.message})
	}
}
