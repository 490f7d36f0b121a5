package main

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"strings"
	"time"

	"github.com/gin-gonic/gin"
	semel "github.com/semel-db/semel/clients/go"
	"github.com/semel-db/semel/clients/go/semelgorm"
	"gorm.io/gorm"
)

// providerMemory is less than the time for which the payment provider remembers a key.
const providerMemory = 23 * time.Hour

var providerClient = &http.Client{Timeout: 20 * time.Second}

type Cart struct {
	Product  string `json:"product" binding:"required,printascii"`
	Quantity int    `json:"quantity" binding:"min=1"`
}

type Purchase struct {
	Order  uint   `json:"order"`
	Charge string `json:"charge"`
}

// checkOut has each effect in a step, so it can run again after any failure.
func (s *Shop) checkOut(ctx context.Context, user string, cart Cart) (p Purchase, err error) {
	p.Order, err = semelgorm.Transaction(ctx, s.receipts, s.db, "order", func(_ context.Context, tx *gorm.DB) (uint, error) {
		return placeOrder(tx, Order{Customer: user, Cart: cart})
	})
	if err != nil {
		return p, err
	}
	p.Charge, err = semel.Resend(ctx, "charge", providerMemory, func(ctx context.Context, key string) (string, error) {
		return charge(ctx, key, p.Order)
	})
	if err != nil {
		return p, err
	}
	_, err = semel.Once(ctx, "mail", func(context.Context) (any, error) { return nil, mail(user, p.Order) }, semel.Optional())
	return p, err
}

// placeOrder takes the goods from the stock and saves the order.
func placeOrder(tx *gorm.DB, order Order) (id uint, err error) {
	taken := tx.Model(&Product{}).Where("name = ? AND stock >= ?", order.Product, order.Quantity).
		Update("stock", gorm.Expr("stock - ?", order.Quantity))
	if taken.Error != nil {
		return 0, taken.Error
	}
	if taken.RowsAffected == 0 {
		return 0, statusError{http.StatusConflict, "out of stock"}
	}
	err = tx.Create(&order).Error
	return order.ID, err
}

// charge calls the payment provider, which makes one charge for each key.
func charge(ctx context.Context, key string, order uint) (id string, err error) {
	url := cmp.Or(os.Getenv("PROVIDER_URL"), "http://127.0.0.1:8090") + "/charges"
	request, err := http.NewRequestWithContext(ctx, http.MethodPost, url, strings.NewReader(fmt.Sprintf(`{"order": %d}`, order)))
	if err != nil {
		return "", err
	}
	request.Header.Set("Idempotency-Key", key)
	response, err := providerClient.Do(request)
	if err != nil {
		return "", err
	}
	defer response.Body.Close()
	if response.StatusCode != http.StatusCreated {
		return "", fmt.Errorf("the payment provider answered %s", response.Status)
	}
	var created struct{ ID string }
	err = json.NewDecoder(io.LimitReader(response.Body, bodyBytesMax)).Decode(&created)
	return created.ID, err
}

// mail stands for a mail server, which cannot tell a repeat from a new message.
func mail(user string, order uint) error {
	file, err := os.OpenFile(cmp.Or(os.Getenv("MAIL_FILE"), "mail.txt"), os.O_APPEND|os.O_CREATE|os.O_WRONLY, 0o600)
	if err != nil {
		return err
	}
	_, err = fmt.Fprintf(file, "To user %s: thank you for order %d\n", user, order)
	return errors.Join(err, file.Close())
}

func (s *Shop) createOrder(c *gin.Context) error {
	var cart Cart
	if c.ShouldBindJSON(&cart) != nil {
		// NoEffect lets the corrected request use the same key.
		return semel.NoEffect(statusError{http.StatusBadRequest, "send a product and a quantity of at least 1"})
	}
	purchase, err := s.checkOut(c.Request.Context(), principal(c), cart)
	if err == nil {
		c.JSON(http.StatusCreated, purchase)
	}
	return err
}

// finishAbandoned completes the checkouts whose customers have stopped retrying.
func (s *Shop) finishAbandoned(ctx context.Context) (int, error) {
	return semel.Finish(ctx, s.client, "POST /orders", func(ctx context.Context, left *semel.Abandoned) (none semel.Outcome, err error) {
		var cart Cart
		if err := json.Unmarshal(left.Body, &cart); err != nil {
			return none, err
		}
		purchase, err := s.checkOut(ctx, left.Principal, cart)
		if err != nil {
			return none, err
		}
		response, err := semel.JSONOutcome(purchase)
		response.Status = http.StatusCreated
		return response, err
	})
}
