package main

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"os"
	"slices"

	"github.com/jackc/pgx/v5"
)

// effects has the numbers of the orders, charges and mails, under names such as "mail CART".
type effects map[string][]int

// takeEffects empties the provider and the table of orders. An effect that comes late thus fails the next load.
func takeEffects() (found effects, err error) {
	client := http.Client{Timeout: requestTimeout}
	response, err := client.Post(os.Getenv("PROVIDER_URL")+"/report", "", nil)
	if err != nil {
		return nil, err
	}
	defer response.Body.Close()
	if err := json.NewDecoder(response.Body).Decode(&found); err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(context.Background(), requestTimeout)
	defer cancel()
	db, err := pgx.Connect(ctx, os.Getenv("POSTGRES_URL"))
	if err != nil {
		return nil, err
	}
	defer db.Close(ctx)
	var name string
	var id int
	rows, _ := db.Query(ctx, "DELETE FROM orders RETURNING 'order ' || cart, id") // ForEachRow returns its error.
	_, err = pgx.ForEachRow(rows, []any{&name, &id}, func() error {
		found[name] = append(found[name], id)
		return nil
	})
	return found, err
}

// check fails unless the effects are exactly those that each checkout's response names.
func (found effects) check(checkouts []checkout, kinds []string) error {
	for _, one := range checkouts {
		for _, kind := range kinds {
			if numbers := found[kind+" "+one.key]; !slices.Equal(numbers, []int{one.purchase[kind]}) {
				return fmt.Errorf("a checkout that answered %v had the %ss %v", one.purchase, kind, numbers)
			}
		}
	}
	if extra := len(found) - len(kinds)*len(checkouts); extra != 0 {
		return fmt.Errorf("%d effects belong to no checkout of this load", extra)
	}
	return nil
}
