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
)

var providerClient = &http.Client{Timeout: 20 * time.Second}

// charge calls the payment provider, which makes one charge for each key.
func (s *Shop) charge(ctx context.Context, key string, order uint) (id string, err error) {
	body := strings.NewReader(fmt.Sprintf(`{"order": %d}`, order))
	request, err := http.NewRequestWithContext(ctx, http.MethodPost, cmp.Or(s.providerURL, "http://127.0.0.1:8090")+"/charges", body)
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
	var charge struct{ ID string }
	err = json.NewDecoder(io.LimitReader(response.Body, bodyBytesMax)).Decode(&charge)
	return charge.ID, err
}

// mail stands for a mail server, which cannot tell a repeat from a new message.
func (s *Shop) mail(user string, order uint) error {
	file, err := os.OpenFile(cmp.Or(s.mailFile, "mail.txt"), os.O_APPEND|os.O_CREATE|os.O_WRONLY, 0o600)
	if err != nil {
		return err
	}
	_, err = fmt.Fprintf(file, "To user %s: thank you for order %d\n", user, order)
	return errors.Join(err, file.Close())
}
