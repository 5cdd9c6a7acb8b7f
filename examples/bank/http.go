package main

import (
	"cmp"
	"errors"
	"log/slog"
	"net/http"
	"regexp"
	"strconv"

	"example.com/etcd/concurrency"
)

func (b bank) handler() http.Handler {
	mux := http.NewServeMux()
	mux.HandleFunc("POST /accounts/{account}/deposits", b.postDeposit)
	mux.HandleFunc("POST /accounts/{account}/transfers", b.postTransfer)
	return mux
}

func (b bank) postDeposit(w http.ResponseWriter, r *http.Request) {
	id := r.PathValue("account")
	amount, err := parseAmount(r.FormValue("amount"))
	if err := cmp.Or(checkID(id), err); err != nil {
		http.Error(w, err.Error(), http.StatusBadRequest)
		return
	}

	respond(w, r, b.deposit(r.Context(), id, amount))
}

func (b bank) postTransfer(w http.ResponseWriter, r *http.Request) {
	from, to := r.PathValue("account"), r.FormValue("to")
	amount, err := parseAmount(r.FormValue("amount"))
	if err := cmp.Or(checkID(from), checkID(to), err); err != nil {
		http.Error(w, err.Error(), http.StatusBadRequest)
		return
	}

	respond(w, r, b.transfer(r.Context(), from, to, amount))
}

var validID = regexp.MustCompile(`^[\w-]{1,64}$`)

func checkID(id string) error {
	if !validID.MatchString(id) {
		return errors.New("an account's name has 1 to 64 of the characters A-Z, a-z, 0-9, _ and -")
	}
	return nil
}

func parseAmount(text string) (int64, error) {
	amount, err := strconv.ParseInt(text, 10, 64)
	if err != nil || amount < 1 || amount > 1_000_000 {
		return 0, errors.New("the amount has to be a whole number from 1 to 1000000")
	}
	return amount, nil
}

// respond reports the result of a payment, which is a deposit or a transfer.
func respond(w http.ResponseWriter, r *http.Request, err error) {
	switch {
	case err == nil:
		w.WriteHeader(http.StatusNoContent)
	case errors.Is(err, errInvalidTransfer):
		http.Error(w, err.Error(), http.StatusBadRequest)
	case errors.Is(err, errNoFunds):
		http.Error(w, err.Error(), http.StatusConflict)
	case errors.Is(err, concurrency.ErrNotAcquired), errors.Is(err, errFenced):
		slog.WarnContext(r.Context(), "a payment was refused", "path", r.URL.Path, "err", err)
		http.Error(w, "no balance has changed; try again", http.StatusServiceUnavailable)
	default:
		slog.ErrorContext(r.Context(), "a payment failed", "path", r.URL.Path, "err", err)
		http.Error(w, "the payment may or may not have been made", http.StatusInternalServerError)
	}
}
